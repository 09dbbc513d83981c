"""Tests for sanitising untrusted text for terminals."""

from contracts.sanitize import sanitize_text


def test_control_characters_are_replaced_and_all_scripts_are_kept() -> None:
    assert sanitize_text("a\x1b[2Jb\x9b1mc\rd\x7f") == "a·[2Jb·1mc·d·"
    # Persian needs the joiner inside words, although str.isprintable rejects it.
    persian = "می‌خواهم\n\tüber 👩‍⚕️"
    assert sanitize_text(persian) == persian
