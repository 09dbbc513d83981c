"""Flattening of the FHIR resources in a bulk export (NDJSON), so that `--column` can select their text."""

from base64 import b64decode
from email.message import Message
from typing import Any

from tier_local.learning.data.records import InvalidRecordError

_ATTACHMENT_FIELDS = ("attachment", "presentedForm", "valueAttachment", "contentAttachment")


def decode_attachments(value: Any, field: str = "") -> Any:
    """Return a resource with each attachment's base64 `data` replaced by its text (FHIR R4, Attachment).

    Data that is not plain text, such as a PDF, is replaced by an `InvalidRecordError`. That rejects the
    record only if a column selects it.

    Args:
        value: The resource, or a part of it.
        field: The name of that part.
    """
    if isinstance(value, list):
        return [decode_attachments(item, field) for item in value]
    if not isinstance(value, dict):
        return value
    if field in _ATTACHMENT_FIELDS and "data" in value:
        return value | {"data": _decode(value)}
    return {name: decode_attachments(part, name) for name, part in value.items()}


def _decode(attachment: dict[str, Any]) -> str | InvalidRecordError:
    header = Message()
    header["Content-Type"] = str(attachment.get("contentType", "text/plain"))
    if str(header["Content-Type"]).partition(";")[0].strip().lower() not in ("text/plain", "text/markdown"):
        return InvalidRecordError("attachment", "not plain text; convert PDF, RTF and HTML first")
    try:
        data = b64decode("".join(str(attachment["data"]).split()), validate=True)
        return data.decode(header.get_content_charset("utf-8"))
    except (LookupError, ValueError):
        return InvalidRecordError("attachment", "not base64, or not in its declared character set")
