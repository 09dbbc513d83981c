from tier_local.learning.tasks.conformance import KindCheckError as KindCheckError
from tier_local.learning.tasks.conformance import check_kind as check_kind
