"""The `collegium` command, whose tiny demo has only the hospitals of the benchmarks' tiny forms."""

from unittest.mock import patch

from collegium.cli.main import main
from deploy.demo.profile import PROFILES
from tests.bench._tasks import PROFILE

if __name__ == "__main__":
    with patch.dict(PROFILES, {PROFILE.name: PROFILE}):
        main()
