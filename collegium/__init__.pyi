# The public API. To export a name, add it here and to docs/reference/python-api.md.

from collegium import plugin as plugin
from collegium import testing as testing
from collegium.client.api import Client as Client
from collegium.common.chain.errors import ChainError as ChainError
from collegium.common.chain.provider_check import check_provider as check_provider
from collegium.common.hub_errors import HubError as HubError
from collegium.common.hub_errors import HubRejectedError as HubRejectedError
from collegium.common.hub_errors import HubUnavailableError as HubUnavailableError
from collegium.task_folder import BuiltTask as BuiltTask
from collegium.verify.checks import verify_task as verify_task
from collegium.verify.errors import VerificationError as VerificationError
from collegium.verify.verdict import Verdict as Verdict
from contracts.protocol.deployment import Deployment as Deployment
from contracts.task import TaskSpec as TaskSpec
from deploy.consortium.simulation import simulate as simulate
from deploy.consortium.traffic import estimate_traffic as estimate_traffic
from tier_local.common.errors import InvalidInputError as InvalidInputError
from tier_local.learning.evaluation.results import Evaluation as Evaluation
from tier_local.learning.run import Run as Run
from tier_local.learning.run_comparison import compare_runs as compare_runs
from tier_local.learning.tasks.drafting import draft as draft
from tier_local.learning.tasks.task import Task as Task

__version__: str
