"""One token for each label of a drafted classifier.

Validation and `predict` score whole labels, but a server generates token by token. The two agree on every
record only if each label is a single token.
"""

from collections import Counter
from collections.abc import Collection, Iterator
from itertools import product
from string import ascii_lowercase, ascii_uppercase

from contracts.task.data import ChoicesData
from tier_local.learning.kinds.language.encoding import Encoder


def shorten_labels(encoder: Encoder, learnt: Collection[str] = ()) -> Encoder:
    """Return an encoder whose task has a single token for each label, or else this one.

    A longer label is represented by its first token, which keeps what the base model knows about it. Labels
    that begin alike get letters, which a prompt explains if it lists the labels.

    Args:
        encoder: The encoder of a draft.
        learnt: The labels whose completions must stay, because the initial adapter has learnt them.
    """
    if not isinstance(data := encoder.data, ChoicesData):
        return encoder
    tokens = dict(zip(data.labels, encoder.tokenize_completions(data.completions), strict=True))
    long = [label for label in data.labels if len(tokens[label]) > 1]
    if not long or any(label in learnt for label in long):
        return encoder
    first_tokens = Counter(each[0] for each in tokens.values())
    words, codes = dict(data.label_words or {}), {}
    # The code "B" must not stand for "AB" among blood groups.
    taken = {each.casefold() for each in (*data.labels, *data.completions)}
    free = (code for code in _iter_codes(encoder, set(first_tokens)) if code.casefold() not in taken)
    for label in long:
        start = encoder.tokenizer.decode(first := tokens[label][0]).strip()
        is_own = first_tokens[first] == 1 and start and label.startswith(start)
        if is_own and encoder.tokenize_completions([start]) == [(first,)]:
            words[label] = start
        elif code := next(free, None):
            words[label] = codes[label] = code
        else:
            return encoder
    prompt = data.prompt
    if codes and ", ".join(data.labels) in prompt:
        prompt += f" Write {', '.join(f'{code} for {label}' for label, code in codes.items())}."
    shortened = data.model_copy(update={"label_words": words, "prompt": prompt})
    return Encoder(encoder.tokenizer, shortened, encoder.images)


def _iter_codes(encoder: Encoder, used: set[int]) -> Iterator[str]:
    """Yield those of A, B, …, AA, AB, … that are one unused token; in lower case after all others."""
    for letters, length in product((ascii_uppercase, ascii_lowercase), (1, 2)):
        codes = list(map("".join, product(letters, repeat=length)))
        for code, (token, *others) in zip(codes, encoder.tokenize_completions(codes), strict=True):
            if not others and token not in used:
                used.add(token)
                yield code
