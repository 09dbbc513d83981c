"""Everything that an operator can do at a hospital, by REST or by command. No operation returns a record."""

from collegium.common.machine.operations import tokens
from collegium.common.machine.operations.declaration import collect_operations
from tier_local.hospital.operations import datasets, models, site, tasks, withdrawals

OPERATIONS = collect_operations(site, tasks, datasets, withdrawals, models, tokens)
