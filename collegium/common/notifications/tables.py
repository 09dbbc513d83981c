"""The table of sent notices, in the hub's database and in that of a machine's API."""

from sqlalchemy.orm import Mapped, mapped_column

from collegium.common.database.base import DataclassTable, DigestText


class SentNotice(DataclassTable):
    """A notice that has reached a destination. `digest` covers the destination's URL and the notice's key."""

    __tablename__ = "sent_notices"
    is_state = False

    digest: Mapped[str] = mapped_column(DigestText, primary_key=True)
    day: Mapped[int]
    """The last day, counted from 1970, on which the notice still applied."""
