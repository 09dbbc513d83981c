"""A redacted error names a known cause, and never quotes its message."""

import pytest

from tier_local.common.errors import explain_gpu_error, redact_error

MESSAGES = (
    "avg_pool3d_backward_cuda does not have a deterministic implementation, but you set",
    "Failed to find C compiler. Please specify via CC environment variable.",
    "Expected all tensors to be on the same device, but found at least two devices",
    "\"addmm_cuda\" not implemented for 'Long'",
    "CUDA error: device-side assert triggered",
    "CUDA error: no kernel image is available for execution on the device",
    "CUDA error: an illegal memory access was encountered",
)


def redact(message: str) -> str:
    with pytest.raises(RuntimeError) as raised:
        raise RuntimeError(message)
    return str(redact_error("the work", raised.value))


def test_known_causes_are_told_apart() -> None:
    assert len({redact(each) for each in (*MESSAGES, "something else")}) == len(MESSAGES) + 1


@pytest.mark.parametrize("message", MESSAGES)
def test_the_rest_of_a_message_changes_nothing(message: str) -> None:
    assert redact(f"Zyxwvut{message} Zyxwvut") == redact(message)
    assert explain_gpu_error(f"{redact(message)} Zyxwvut") == explain_gpu_error(message)
