"""Everything that an operator can do at a network's node, by REST or by command."""

from collegium.common.machine.operations import tokens
from collegium.common.machine.operations.declaration import collect_operations
from deploy.node.operations import account, hospitals, models, service, tasks

OPERATIONS = collect_operations(service, hospitals, tasks, models, account, tokens)
