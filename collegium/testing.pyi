from tier_local.tasks.conformance import KindCheckError as KindCheckError
from tier_local.tasks.conformance import check_kind as check_kind
