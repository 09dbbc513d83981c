"""The output of `collegium node statistics`."""

import re

import pytest

from deploy.node.node import NetworkStatistics
from deploy.node.operations.tasks import report_statistics
from tests.support.validation_reports import COHORT


@pytest.mark.parametrize("has_noise", [False, True])
def test_every_noisy_count_is_marked(has_noise: bool) -> None:
    text = report_statistics.output(NetworkStatistics(**dict(COHORT), has_noise=has_noise))
    assert {each == "~" for each in re.findall(r"(~?)\b\d{3,}", text)} == {has_noise}
