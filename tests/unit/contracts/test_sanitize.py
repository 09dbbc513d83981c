"""Text of others on a terminal."""

from contracts.sanitize import sanitize_text


def test_what_a_terminal_would_obey_is_a_dot_and_every_language_stays() -> None:
    assert sanitize_text("a\x1b[2Jb\x9b1mc\rd\x7f") == "a·[2Jb·1mc·d·"
    # Persian needs the joiner within words, which str.isprintable does not count.
    persian = "می‌خواهم\n\tüber 👩‍⚕️"
    assert sanitize_text(persian) == persian
