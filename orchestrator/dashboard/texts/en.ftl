### The dashboard's English messages, in Project Fluent syntax, grouped by the template that uses them.
### Messages named summary-* appear below a page's title. Every language defines the same ids and variables.

## base.html

skip = Skip to content
navigation = Main navigation
live = Live
live-lost = Connection to the hub lost. This page may be out of date. Reconnecting …
live-ended = Your session has expired. Your input has been kept.
sign-in-new-tab = Sign in in a new tab
theme = Toggle dark mode
sign-out = Sign out
copied = Copied
nav-overview = Overview
nav-own = Your network
nav-networks = Networks
nav-tasks = Tasks
nav-models = Models
nav-council = Council
nav-ledger = Ledger
nav-audit = Audit log
nav-settings = Settings
role-admin = Administrator
role-operator = Operator
role-auditor = Auditor
role-coordinator = Round coordinator
role-host = Hub host
role-none = Unauthenticated
unit-days = { $n ->
        [one] 1 day
       *[other] { $n } days
    }
unit-hours = { $n } h
unit-minutes = { $n } min
unit-seconds = { $n } s
list-more = { $n } more
list-none = none

## ui.html

print = Print or save as PDF
node-key-of = Node key of { $network }
task-n = Task { $n }
task-round = { $task }, round { $round }
round-n = Round { $n }
baseline = Baseline
copy = Copy
technical-details = Technical details
request-failed = The request failed.
cancel = Cancel
older = Show older
error-invalid_field = Check the highlighted field.
field-error-invalid_name = A name starts with a letter or digit. It may also have spaces, full stops, hyphens, underscores and apostrophes.
field-error-invalid_task_name = A task's name starts with a letter or digit, and has only letters, digits and hyphens.
field-error-mixed_scripts = A word must not mix Latin, Greek and Cyrillic letters, which look alike.
field-error-missing = Fill in the highlighted field.
field-error-string_too_long = The highlighted field may have at most { $limit } characters.
field-error-int_parsing = The highlighted field needs a whole number.
field-error-greater_than_equal = The number in the highlighted field must be at least { $limit }.
field-error-less_than_equal = The number in the highlighted field must be at most { $limit }.
field-error-less_than = The number in the highlighted field must be less than { $limit }.
field-error-too_few_networks = Select networks of at least { $limit } organisations, which a round needs.
field-error-no_networks = Select at least one network.
field-error-name_taken = A task or a pending action already has this name.
error-name_taken = This name is already in use.
error-invite_open = This network has an open invite. If its file is lost, withdraw it under Networks first.
error-wrong_check_number = The check number does not match. Ask the operator to read it out again. If it still differs, the keys do not belong to that network.
error-bad_passkey = The passkey was not accepted.
error-bad_signature = The file contains a signature that is not from a council member.
error-invalid_draft = The task cannot be created.
error-undescribed_task = A task needs a name and a purpose.
error-artifact_missing = A file that the task needs is missing.
error-invalid_terms = Check the terms.
error-invalid_governance_action = This is not a valid governance action file.
error-other_action = This file belongs to a different governance action.
error-unauthenticated = Sign-in failed.
error-not_allowed = You do not have permission to do this.
error-role_claim_missing = The identity provider did not list your groups. Ask its administrator to send them.
error-not_found = The requested item was not found.
error-conflict = The request conflicts with the current state.
error-unavailable = The service is temporarily unavailable.
error-initial_adapter_is_affected = That task's initial model was trained on the withdrawn records.

## confirm.html

reason = Reason
reason-hint = Do not include patient data.
reason-public-hint = The reason will be public on chain. Do not include patient data.
needs-council = This drafts a governance action. It takes effect once enough council members have signed it.
confirm-dismiss = Dismiss { $name }?
summary-confirm-dismiss = The network loses access to the hub immediately, even during a round, and is no longer drawn. It keeps its points, and its contributions remain in the models. If it owns its group, the group's unclaimed payouts are held.
confirm-dismiss-submit = Draft dismissal
confirm-refuse = Refuse { $name }?
summary-confirm-refuse = The network will not be admitted. It can enrol again with a new invite.
confirm-refuse-submit = Refuse enrolment
confirm-withdraw-invite = Withdraw the invite for { $name }?
summary-confirm-withdraw-invite = Nobody can then enrol with it. You can create a new one.
confirm-withdraw-invite-submit = Withdraw invite
confirm-pause = Pause { $name }?
summary-confirm-pause = Any open round is aborted, and no faults are recorded for it. The latest model is kept.
confirm-pause-submit = Draft action
confirm-unpause = Unpause { $name }?
summary-confirm-unpause = The next round starts from the latest model.
confirm-unpause-submit = Draft action
confirm-go_on = Go on with { $name }?
summary-confirm-go_on = The next round starts at once from the latest model, and spends privacy budget. Only new rounds can pause the task again.
confirm-go_on-submit = Go on
confirm-cancel = Cancel { $name }?
summary-confirm-cancel = Any open round runs to completion, and no further rounds start. This cannot be undone.
confirm-cancel-submit = Draft action
confirm-void = Void round { $round }?
summary-confirm-void = The models and points of this round and of all later ones are discarded, and the task returns to the model before it. Faults are kept. This cannot be undone.
confirm-void-submit = Draft action
confirm-waive = Waive the fine for { $name }?
summary-confirm-waive = The withheld collateral is returned to the network. The fault remains on record.
confirm-waive-submit = Draft waiver
confirm-withhold = Withhold the points of { $name }?
summary-confirm-withhold = The network is not paid for this task, and the funders get its share back. The council can release the points until the appeal period after the task is over.
confirm-withhold-submit = Draft action
confirm-release = Release the points of { $name }?
summary-confirm-release = The network is paid for all its points in this task.
confirm-release-submit = Draft action
confirm-pay_weight = Change the pay weight of { $name }?
summary-confirm-pay_weight = The proposers of a round share its points in proportion to their weights. The change applies to all tasks, but not to closed rounds.
confirm-pay_weight-submit = Draft action
confirm-start = Start { $name } with the { $n } networks that are ready?
summary-confirm-start = The others can join in a later round, unless the task has ended by then.
confirm-start-submit = Start task
confirm-upheld = Uphold the fault of { $name }?
summary-confirm-upheld = The network can read your reason. The fault is removed from the pending decisions.
confirm-upheld-submit = Uphold fault
confirm-explained = Explain the fault of { $name }
summary-confirm-explained = The consortium's administrator reads your explanation before deciding. Other networks cannot see it.
confirm-explained-submit = Submit explanation
confirm-discard = Discard this governance action?
summary-confirm-discard = The hub deletes its copy. Signatures stored elsewhere remain valid until the action expires.
confirm-discard-submit = Discard
confirm-remove-template = Remove the template { $name }?
summary-confirm-remove-template = Tasks that were created from it are not affected. Any counts that networks have reported for it are deleted.
confirm-remove-template-submit = Remove
confirm-check = Verify the audit log again?
summary-confirm-check = The hub verifies every entry. This can take a few minutes for a large log.
confirm-check-submit = Start verification
confirm-link = Create a sign-in link for { $name }?
summary-confirm-link = Anyone who opens the link can register a passkey for this user. If a passkey was lost, remove it as well.
confirm-link-submit = Create link
confirm-remove-user = Remove { $name }?
summary-confirm-remove-user = This revokes the user's sessions and passkeys, and all API tokens and invites that they created. Users who registered a passkey through one of their links need a new link, except you. With single sign-on, also remove the user at your identity provider.
confirm-remove-user-submit = Remove
confirm-remove-passkey = Remove this passkey?
summary-confirm-remove-passkey = It can no longer be used to sign in, and its owner's other sessions end. API tokens, passkeys and invites that were created with it are also revoked.
confirm-remove-passkey-submit = Remove
confirm-rotate = Rotate this API token?
summary-confirm-rotate = You get a new secret, and the old one stops working immediately. Be ready to update the application that uses it.
confirm-rotate-submit = Rotate token
confirm-revoke = Revoke this API token?
summary-confirm-revoke = Applications that use it lose access immediately. API tokens, passkeys and invites that were created with it are also revoked.
confirm-revoke-submit = Revoke token

## audit.html

summary-audit-empty = The audit log has no entries yet.
summary-audit-checking = <strong>Verification in progress:</strong> { $n } of { $total } entries checked, no problems found so far.
summary-audit-gap = <strong>The log records that { $n ->
        [one] 1 entry was
       *[other] { $n } entries were
    } lost when a backup was restored.</strong> All other entries are intact.
summary-audit-intact = <strong>The audit log is intact.</strong> Entries verified as of { $time }: { $n }, none modified or missing.
summary-audit-changed = <strong>Integrity check failed: entry { $n }, or another entry under the same anchor, was modified.</strong>
summary-audit-missing = <strong>Integrity check failed: entry { $n } is missing.</strong>
anchored-rows = Anchored on chain: { $n } of { $total }.
export-log = Export log
verify-again = Verify again …
builtin-chain = This hub runs its own chain, so all members trust its operator
builtin-chain-hint = The operator can delay or drop messages, choose the draws, and show nodes a false state. Nodes stop if a block that they saw disappears. Anyone who can reach the hub can read the chain. Use an independent chain before money is at stake, or when a member or an outside reviewer must not depend on the operator.
verify-independently = Verify independently
verify-independently-hint = To verify the log without trusting the hub, export it and run this command on any machine, using your own RPC endpoint. Each task's page has an evidence bundle for that task.
user-or-keyword = User or keyword
role = Role
outcome-done = Succeeded
from-day = From (UTC)
to-day = To (UTC)
search = Search
operation = Operation
user = User
no-matches-on-page = No matches so far. Older entries have not been searched yet.
no-matches = No matching entries.
operation-invite_network = Invited a network
operation-withdraw_invite = Withdrew an invite
operation-enrol = Requested enrolment
operation-approve_enrolment = Approved an enrolment
operation-refuse_enrolment = Refused an enrolment
operation-end_enrolment = Drafted a dismissal
operation-admit_node = Drafted an admission
operation-create_task = Drafted a task creation
operation-draft_task = Drafted a task
operation-pause_task = Drafted a task pause
operation-start_task = Started a task without waiting for all networks
operation-unpause_task = Unpaused a task, or drafted that
operation-cancel_task = Drafted a task cancellation
operation-draft_action = Drafted a governance action
operation-submit_action = Submitted a governance action
operation-sign_action = Signed a governance action
operation-discard_action = Discarded a governance action
operation-approve_task = Approved a task
operation-decline_task = Declined a task
operation-revoke_task = Revoked a task approval
operation-rotate_signer = Rotated a signing key
operation-explain_fault = Explained a fault
operation-uphold_fault = Upheld a fault
operation-propose = Submitted a sealed proposal
operation-open_proposal = Opened a proposal
operation-commit = Committed a vote
operation-reveal = Revealed a vote
operation-attest = Submitted an attestation
operation-report_absences = Reported absences
operation-report_aggregate = Reported an aggregate
operation-create_grant = Granted access to a round's artifacts
operation-put_artifact = Uploaded an artifact
operation-put_task_template = Added a task template
operation-delete_task_template = Removed a task template
operation-report_sites = Reported site status
operation-report_egress = Reported data egress
operation-publish_policy = Published a policy
operation-report_statistics = Reported statistics
operation-report_withdrawal = Reported a consent withdrawal
operation-record_remedy = Recorded a remedy for a withdrawal
operation-sign_in = Signed in with an API token
operation-show_sign_in = Opened a sign-in link
operation-sign_in_by_link = Signed in with a link
operation-sign_in_by_passkey = Signed in with a passkey
operation-finish_single_sign_on = Signed in with single sign-on
operation-sign_in_node = Signed in with a node key
operation-sign_out = Signed out
operation-add_passkey = Added a passkey
operation-remove_passkey = Removed a passkey
operation-create_user = Added a user
operation-delete_user = Removed a user
operation-create_user_link = Created a sign-in link for a user
operation-create_ticket = Created a sign-in link
operation-dashboard_link = Created a sign-in link on the hub host
operation-create_token = Created an API token
operation-rotate_token = Rotated an API token
operation-revoke_token = Revoked an API token
operation-verify_audit_log = Started audit log verification
operation-restore = Restored a backup

## waits.html

view = View
overview-signatures = A governance action needs signatures
overview-signatures-detail = { $detail }. { $n ->
        [one] 1 more signature is
       *[other] { $n } more signatures are
    } required.
overview-signatures-consequence = Without them, it expires on { $until }.
overview-signatures-button = Collect signatures
overview-enrolment = { $subject } requests to join
overview-enrolment-detail = Received on { $since }. Verify its keys by phone, which takes about two minutes.
overview-enrolment-consequence = The network cannot participate until it is admitted.
overview-enrolment-button = Review enrolment
overview-fine = { $name } was fined in round { $round }
overview-fine-detail = Part of its collateral for { $task } is withheld.
overview-fine-consequence = Unless the fine is waived, the amount is forfeited on { $until }.
overview-fine-button = Review fine
overview-withdrawal = Consent withdrawn at { $name }
overview-withdrawal-detail = The network used the affected records in { $task }.
overview-withdrawal-consequence = Until a remedy is recorded, the models are unchanged and their compliance reports show the open withdrawal.
overview-withdrawal-button = Review withdrawal
overview-too_few_approvals = Too few networks are left for { $task }
overview-too_few_approvals-detail = It needs { $n ->
        [one] 1 more approval
       *[other] { $n } more approvals
    }, and too many networks have refused.
overview-too_few_approvals-consequence = No round starts until you admit more networks, or one changes its mind.
overview-too_few_approvals-button = View approvals
overview-paused = { $task } is paused
overview-paused-consequence = No round starts until it is unpaused.
overview-paused-button = View task
overview-held = { $task } is paused after round { $n }
overview-held-consequence = It keeps its remaining privacy budget, and expires on { $until }.
overview-held-button = View task
overview-own_decision = Approval requested for { $task }
overview-own_decision-detail = Requested on { $since }.
overview-own_decision-consequence = Your network does not participate unless you approve.
overview-own_decision-button = Review task
overview-own_fine = Your network was fined in round { $round }
overview-own_fine-detail = Part of your collateral for { $task } is withheld.
overview-own_fine-consequence = Unless the council waives the fine, the amount is forfeited on { $until }.
overview-own_fine-button = Explain fault
overview-own_certificate_expiring = Renew your server certificate
overview-own_certificate_expiring-detail = Your hospitals need it to connect.
overview-own_certificate_expiring-consequence = It expires on { $until }, and they will be disconnected.
overview-own_certificate_expiring-button = View instructions
overview-forged = The model of round { $round } of { $task } is forged
overview-forged-detail = It is not the aggregate of the accepted proposals, so training has stopped. The council can void the round until { $until }. If it does not, cancel the task and start a new one from the model before it.
overview-no_blocks = The hub is not receiving blocks from the chain
overview-no_blocks-detail = The dashboard shows the state as of { $since }. Check that the hub's worker is running.
overview-no_blocks-never = No blocks have been indexed yet. Check that the hub's worker is running.
overview-endpoint_failed = An RPC endpoint is unhealthy
overview-endpoint_failed-detail = Details: { $detail }
overview-audit_failed = The audit log failed its integrity check
overview-audit_failed-detail = The problem is at entry { $n }.
overview-maintenance = The hub needs maintenance
overview-maintenance-detail = Details: { $detail }
overview-stalled = { $task } is held up
overview-stalled-detail = { $detail } Since { $since }.
overview-coordinator_failed = The coordinator for round { $round } of { $task } has stopped
overview-coordinator_failed-detail = The hub will restart it. { $detail }
overview-silent = { $name } has stopped reporting
overview-silent-detail = Last contact: { $since }.
overview-site = { $subject } ({ $name }) needs attention
overview-site-detail = { $detail } (since { $since }).
overview-certificate_expiring = A certificate of { $name } expires soon
overview-certificate_expiring-detail = Its hospitals will be disconnected on { $until } unless its operator renews it.
site-problem-not_connected = Not connected
site-problem-server_unreachable = The network's server is unreachable
site-problem-paused = Paused by the hospital
site-problem-policy_refused = Its policy refused the job
site-problem-model_missing = The base model is missing
site-problem-failed = Its last job failed
site-problem-certificate_expiring = Its certificate expires soon

## ledger.html

summary-ledger-own = <strong>Your network has { $points } points.</strong>
summary-ledger = <strong>Most points: { $name }, with { $points }.</strong>
summary-ledger-empty = <strong>No points yet.</strong> Points are awarded when a round is final or rejected.
summary-ledger-fines = { $n ->
        [one] 1 fine
       *[other] { $n } fines
    } can still be waived.
across-all-tasks = across all tasks
earned = Earned
faults = Faults
newest-first = newest first
fine-waived = { $amount } waived
fine-open = { $amount } withheld
fine-lost = { $amount } forfeited
transactions = Transactions sent by the hub
only-refused = Refused only
subject = Subject
time = Time
intent-refused = Refused
intent-mined = Mined
transaction = Transaction
block = Block
chain-id = Chain ID
sender = Sender
summary-transaction = The hub sends this call to the chain. Anyone who can read the chain can look its transaction up by the hash.
intent-action = Governance action
intent-anchor = Audit log anchor
intent-request_round = Round requested
intent-fill_block = Block added to an idle chain
intent-expire = Idle task ended
intent-end_phase_early = Phase ended early
intent-announce_early_end = Early end of a phase announced
intent-advance = Round advanced
intent-book = Fines booked
intent-claim = Payout
intent-withdraw = Collateral returned
intent-refund = Remaining budget refunded
intent-approval = Approval by { $name }
intent-revocation = Approval revoked by { $name }
intent-rotation = Key rotation by { $name }
intent-proposal = Sealed proposal by { $name }
intent-opening = Proposal opened by { $name }
intent-commit = Vote committed by { $name }
intent-reveal = Vote revealed by { $name }
intent-attestation = Attestation by { $name }

## overview.html

summary-decisions = <strong>{ $n ->
        [one] 1 item needs
       *[other] { $n } items need
    } your decision.</strong>
summary-decisions-of-others = <strong>{ $n ->
        [one] 1 decision is
       *[other] { $n } decisions are
    } pending.</strong>
summary-training = { $n ->
        [one] 1 hospital network is
       *[other] { $n } hospital networks are
    } training a shared model. Patient records stay in the hospitals.
summary-stalled = Every open round is held up.
summary-idle = No round is running.
summary-no-task = No tasks yet.
summary-no-network = No network has joined yet.
summary-problems = { $n ->
        [one] 1 problem needs
       *[other] { $n } problems need
    } attention.
summary-no-waits = No pending decisions and no problems.
invite = Invite network
new-task = New task
your-decisions = Needs your decision
decisions-button = { $n ->
        [one] 1 decision
       *[other] { $n } decisions
    } ↓
problems-button = { $n ->
        [one] 1 problem
       *[other] { $n } problems
    } ↓
pending-decisions = Pending decisions
most-urgent-first = most urgent first
round-of = Round { $n } of { $total }
round-after-aborts = Round { $n } ({ $played } of { $total } completed)
view-latest-model = View latest model
problems = Problems
recent-activity = Recent activity
nothing-yet = None yet.
event-enrolment-received = { $network } requested to join
event-node-admitted = { $name } was admitted
event-node-dismissed = { $name } was dismissed
event-task-created = Task created
event-task-approved = { $name } approved
event-task-declined = { $name } declined
event-task-revoked = { $name } revoked its approval
event-task-paused = Task paused
event-task-unpaused = Task unpaused
event-task-ended = Task ended
event-round-drawn = Roles drawn, training started
event-round-proposed = { $name } submitted a proposal
event-round-committed = { $name } voted
event-round-tallied = { $accepted } of { $total } proposals accepted
event-round-closed-final = Round { $round } produced a new model
event-round-closed-rejected = Round { $round } was rejected
event-round-closed-aborted = Round { $round } was aborted
event-round-voided = Round { $round } was voided
event-round-forged = The model of round { $round } is forged
event-fault-recorded = Fault recorded for { $name }
event-fault-waived = Fine for { $name } waived
event-withdrawal-reported = Consent withdrawal reported

## map.html

map-title = Who is working?
map-hub = Hub
map-networks = { $n ->
        [one] 1 network
       *[other] { $n } networks
    }
map-counts = { $networks }, { $n ->
        [one] 1 hospital
       *[other] { $n } hospitals
    }
map-waits-for = for { $names }
map-waits-for-many = for { $n } other networks
activity-offline = Offline
activity-blocked = Blocked
activity-paused = Paused
activity-unknown = Unknown
activity-undecided = Not decided
activity-preparing = Getting ready
activity-training = Training
activity-voting = Voting
activity-waiting = Waiting
activity-ready = Ready
activity-not_training = Does not train
activity-receiving = Awaits the model
activity-finished = Finished
activity-connected = Connected
activity-member = Member
activity-refused = Refused
activity-absent = Not taking part

## compliance.html

privacy-spent = Privacy budget spent
privacy-spent-hint = for the entire task, as reported by the hospitals
noise = Differential privacy
waiver-needed = This task has no differential privacy. To take part, each hospital has to waive it for its data set.
reported-by = Reported by
hospitals-of = { $n } of { $total } hospitals
epsilon-hint = ε limits how much a hospital's updates, statistics and validations, taken together, can reveal about one patient or record. Lower is more private.
per-patient = per patient
per-record = per record
per-hospital = per hospital, for updates only
secure-aggregation = Secure aggregation
secure-aggregation-value = A network's server sees only sums over at least three hospitals.
remedy-reason = Reason: { $text }
withdrawals = Consent withdrawals
withdrawn = On { $time }, consent was withdrawn for records first used in { $round }.
noise-not_reported = Not reported
noise-limit = At most ε = { $epsilon }, the task's limit. These hospitals do not share what they have spent.
noise-no_updates = No updates sent
noise-never = Not applied: no guarantee
noise-sometimes = Applied to some updates only: no guarantee
noise-always = Applied to all updates: ε ≤ { $epsilon }, δ = { $delta }
remedy-open = No remedy has been recorded yet.
remedy-needless = No model was trained on them.
remedy-published = No shared model was trained on them, but a published proposal may have been.
remedy-continued = Training continues in { $task }, from a model that was not trained on them.
remedy-retrained = The model is retrained without them in { $task }.
remedy-kept = The models were kept.

## error.html

to-overview = Go to overview
error-page-forbidden = Access denied
summary-error-forbidden = Your role does not have permission to do this.
error-page-stale = Sign in again
summary-error-stale = This action grants long-term access, so it requires a sign-in within the last 30 minutes. Sign out and sign in again.
error-page-not-found = Page not found
summary-error-not-found = The requested page does not exist on this hub.
error-page-rate-limited = Too many requests
summary-error-rate-limited = Wait a moment and try again.
error-page-unavailable = Service unavailable
summary-error-unavailable = The hub cannot handle this request right now. Pass the details below to its administrator.
error-page-other = Request failed
summary-error-other = No changes were made.

## council/submit.html

summary-submit-signatures = The file's signatures are added to those already collected. The file contains no secrets.
submit = Submit
signed-file = Signed file
paste-contents = Or paste its contents

## council/list.html

summary-council-waiting = <strong>{ $n ->
        [one] 1 governance action needs
       *[other] { $n } governance actions need
    } signatures.</strong>
summary-council-idle = <strong>No governance actions need signatures.</strong>
council-threshold = { $n } of { $total } council members must sign each action. The hub does not need their keys.
governance-actions = Governance actions
governance-action = Governance action
signatures = Signatures
drafted = Drafted

## council/action.html

view-task = View task
view-network = View network
discard = Discard …
how-to-sign = How to sign
how-to-sign-hint = the hub does not need your key
wallet-intro = Your wallet shows what you sign in its own window, which the hub cannot change. It shows addresses and numbers, but no names. Check there:
wallet-check-type = It asks for a signature of the type <code>{ $type }</code>. Refuse any other request, and any transaction.
wallet-check-spec = <code>specDigest</code> stands for the task's name, purpose and settings. It must be the SHA-256 of { $file }, <code>{ $digest }</code>. To rely on no page of the hub, read that file and compute its checksum yourself. The other values are the terms.
wallet-check-keys = <code>node</code> and <code>signer</code> are the account and the signing key that the network's operator reads out to you by phone.
wallet-check-group = Ask the operator whether a network of the same organization is already a member. If so, <code>group</code> must be the number that <code>collegium node group</code> shows there. Any other number gives the organization a second seat.
wallet-check-task = <code>task</code> is { $n }, the number of this task.
wallet-choice = Wallet
wallet-sign = Sign with wallet
wallet-busy = Waiting for your wallet …
wallet-missing = <strong>This browser has no wallet.</strong> Install one, such as MetaMask, or sign with a key file.
wallet-account = <strong>The wallet's account is not a council member, or has signed already.</strong> Connect a member's account to this site, and try again.
wallet-chain = <strong>The wallet could not switch to the consortium's chain.</strong> Add the chain with the ID { $chain } to the wallet, or sign with a key file.
wallet-refused = <strong>The request was refused in the wallet.</strong> Nothing was signed.
wallet-failed = <strong>The wallet reported an error.</strong> Nothing was signed.
sign-with-key-file = Sign with a key file instead
sign-online = Online, with an API token. The command shows the action and asks for confirmation:
sign-offline = Or offline, with a file that can be sent over any channel:
download-action = Download action file
submit-signatures = Submit signatures
member = Member
signed = Signed
not-signed = Not signed
digest = Digest
signed-content = Signed content
summary-action-waiting = <strong>{ $n ->
        [one] 1 more signature is
       *[other] { $n } more signatures are
    } required.</strong> The action has no effect until then, and expires on { $until }.
summary-action-sending = <strong>Enough members have signed.</strong> The hub is submitting the action to the chain.
summary-action-executed = <strong>The action was signed and executed on chain.</strong>
summary-action-refused = <strong>The action was signed, but the chain refused it</strong> ({ $error }). No changes were made.
summary-action-expired = <strong>The action expired on { $until }.</strong> No changes were made.
summary-action-obsolete = <strong>Its task has ended, so the action needs no more signatures.</strong>

## council/macros.html

member-add = Add
member-remove = Remove
action-admit = Admit { $name }
action-dismiss = Dismiss { $name }
action-name_helper = Allow account { $name } to start rounds and end phases early
action-set_pay_weight = Set the pay weight of { $name } to { $n } %
action-create_task = Create task { $task }
action-pause = Pause { $task }
action-unpause = Unpause { $task }
action-cancel = Cancel { $task }
action-void_round = Void round { $round } of { $task }
action-withhold_points = { $withheld ->
    [yes] Withhold
   *[no] Release
  } the points of { $name } in { $task }
action-waive = Waive the fine for { $name } in { $task }, round { $round }
action-set_member = { $change } council member { $name } and set the threshold to { $n }
action-kind-admit = Admits a network
action-kind-dismiss = Dismisses a network
action-kind-name_helper = Sets the account that starts rounds and ends phases early
action-kind-set_pay_weight = Sets a network's pay weight
action-kind-create_task = Creates a task
action-kind-pause = Pauses a task
action-kind-unpause = Unpauses a task
action-kind-cancel = Cancels a task
action-kind-void_round = Discards a round's model and points
action-kind-withhold_points = Withholds or releases a network's points
action-kind-waive = Waives a fine
action-kind-set_member = Changes the council's members
action-status-waiting = Awaiting signatures
action-status-sending = Sending
action-status-executed = Executed
action-status-refused = Refused
action-status-expired = Expired
action-status-obsolete = Obsolete

## models/card.html

summary-model-not-validated = <strong>This model has not been validated.</strong>
summary-model-withdrawn = It derives from records for which consent was withdrawn.
research-only = For research only, not for clinical use.
model-card = Model card
purpose = Purpose
components = Components
components-value = { $base } with { $size } of trained weights ({ $method })
rounds-of-task = { $n ->
        [one] 1 final round
       *[other] { $n } final rounds
    } of { $task }, last on { $time }
aggregation-rule = Aggregation rule
limitations = Limitations
contributions = Contributions by network
contributions-hint = in this model's rounds; hospital and record counts are self-reported
total-effect = Total loss reduction: { $effect } nats
records-probes = On the probe records
records-heldout = On the voters' held-out records
records-withheld = withheld for privacy
limitation-not_scored = The task has no probe records, so nobody scored its proposals, and it survives no dishonest network.
download = Download
download-adapter = Weights ({ $size })
download-spec = Task spec
download-report = Report
how-to-export = Download these files into one folder and run this command to export the model for other tools.
metric = Metric
how-to-use = Download these files into one folder and run this command to chat with the model. Use <code>collegium export</code> to export it for other tools.
checksum-hint = To verify the weights, check that <code>sha256sum</code> prints:
base-model-digest = Base model digest
lineage = Lineage
limitation-reports_unchecked = What networks report about their data is not verified.
limitation-no_clinical_validation = The model has not been tested in clinical use.
limitation-aggregates_unchecked = The hub has not recomputed every round of this model. Have a validator check it.
limitation-no_differential_privacy = The task has no differential privacy, so the model may reveal records.
limitation-reports_missing = Some networks' training reports cannot be read.
limitation-not_validated = No network has validated the model on its test patients.

## Validation

summary-model-validated = <strong>{ $metric } ({ $interval }) on { $n } test patients.</strong>
summary-model-better = It ranks patients better than chance ({ $baseline }).
summary-model-not-better = It is not clearly better than chance ({ $baseline }).
summary-model-risks = It predicts a mean risk of { $predicted }; { $observed } had the event.
summary-trivial-better = It is better than the trivial answer ({ $metric } { $baseline }).
summary-trivial-not-clearly-better = <strong>The model is not clearly better than the trivial answer</strong> ({ $metric } { $baseline }).
summary-trivial-no-better = <strong>The model is no better than the trivial answer</strong> ({ $metric } { $baseline }).
summary-base-better = It is better than the base model ({ $metric } { $baseline }).
summary-base-not-clearly-better = <strong>The model is not clearly better than the base model</strong> ({ $metric } { $baseline }).
summary-base-no-better = <strong>The model is no better than the base model</strong> ({ $metric } { $baseline }).
summary-model-without = Without { $network }, which moves it most: { $metric } { $value }.
summary-model-left-out = <strong>The report of { $network } is left out, because most networks contradict it.</strong> With it: { $metric } { $value }.
summary-model-unresolved = <strong>The networks' reports contradict each other, and no majority tells who is right.</strong> The interval includes the value of either side.
summary-model-too-few = <strong>Too few test patients or events for a result.</strong> More hospitals can join just to validate.
study-report = Study report
validation = Validation
validation-sites = Hospitals: { $n }, of which only validating: { $external }
validation-untested = With too few test patients to report any: { $n }
validation-hint = As reported by the networks, on patients whose records served neither for training nor for votes.
validation-noise = Counts and metrics (≈) carry noise for differential privacy, which the intervals include.
validation-pending = Networks validate the last model when the task ends. An operator can also start that with <code>{ $command }</code>.
validation-unfunded = The hospitals cannot validate this task's models, because its privacy budget pays for no validation.
validation-missing = <strong>No results yet from { $names }.</strong> Nodes validate by themselves when the task ends, which takes a while. If nothing arrives, an operator runs <code>{ $command }</code>.
validation-missed = <strong>No results from { $names }.</strong>
validation-absent-no-reply = Hospitals that did not reply: { $n }.
validation-absent-failed = Hospitals where the validation failed: { $n }.
validation-absent-refused = Hospitals that refused: { $n }.
validation-absent-outlier = Hospitals left out because most others in their network contradict them: { $n }.
validation-repeat = They belong to { $names }. An operator asks them again with <code>{ $command }</code>.
validated = validated
disputed = disputed
same-risk-for-all = Baseline: one risk for all
trivial-prediction = Baseline: the trivial prediction
by-site = By network and hospital
by-site-hint = only hospitals that consent are named
by-subgroup = By subgroup
subgroup = Subgroup
overall = Overall
too-few = too few cases
hidden-by-noise = hidden by noise
forest-hint = Bars are 95 % confidence intervals. The patients that a row shows count in the overall value, which the dashed line marks, even if they are too few for a value of their own.
forest-ratio-hint = For observed ÷ expected it marks 1; above that, the model underestimates the risk.
forest-disputed = † The reports contradict each other. The row lacks the one that most contradict, or else its interval includes either side.
forest-omitted = Further rows in <code>validation.json</code>: { $n }.
plot-roc = ROC curve
plot-roc-x = 1 − specificity
plot-roc-y = Sensitivity
plot-roc-hint = Does it rank patients well? Dashed: chance.
plot-calibration = Calibration
plot-calibration-x = Predicted risk
plot-calibration-y = Observed risk
plot-calibration-hint = Are its risks right? Dashed: perfect calibration.
plot-decision = Decision curve
plot-decision-x = Risk threshold
plot-decision-y = Net benefit
plot-decision-hint = Does it beat treating all (dashed) or nobody (0)?
metric-accuracy = Accuracy
metric-brier = Brier score
metric-c_index = C-index
metric-calibration_slope = Calibration slope
metric-chrf = chrF
metric-exact_match = Exact match
metric-loss_nats = Loss
metric-mean_risk = Mean predicted risk
metric-oe_ratio = Observed ÷ expected
metric-perplexity = Perplexity
metric-perplexity_reduction = Perplexity reduction
metric-precision = Precision
metric-prevalence = Prevalence
metric-recall = Recall
metric-rouge_l = ROUGE-L
metric-supported_numbers = Numbers found in the reference or the prompt
metric-truncated = Reached the token limit
metric-valid_json = Valid JSON
metric-hint-c_index = chance is 0.5
metric-hint-auroc = chance is 0.5
metric-hint-accuracy = perfect is 1
metric-hint-perplexity = lower is better
metric-hint-perplexity_reduction = higher is better
metric-hint-brier = lower is better
metric-hint-loss_nats = lower is better
metric-hint-mae = lower is better
metric-hint-rmse = lower is better
metric-hint-calibration_slope = ideally 1
metric-hint-oe_ratio = ideally 1

## models/list.html

summary-models = Every final round produces a model that you can download.
summary-models-none = No models yet. The first final round produces one.
filter = Filter
all-models = All models
model = Model
confidence-interval = 95 % confidence interval
range = { $low } – { $high }
trained-by = Trained by
finished = Finished
latest = Latest

## networks/enrolment.html

verify-keys = Verify the network's keys
verify-keys-call = <strong>Call the network.</strong> Use the phone number in your contract, not one from an email about this request.
verify-keys-enter = <strong>Ask its operator to read out the check number.</strong> <code>collegium node join</code> or <code>init</code> printed it as six groups of five digits. Enter them below.
group-n = Group { $n }
verify-and-admit = Verify and draft admission
refuse = Refuse …
applicant = Applicant
received = Received
flower-key = Flower public key
server-certificate = Server certificate
summary-enrolment-pending = <strong>Call the network before admitting it.</strong> Anyone who intercepted the invite could have submitted their own keys; the call detects this.
summary-enrolment-approved = <strong>The enrolment was approved.</strong> The network becomes a member once the council has signed.
summary-enrolment-refused = <strong>The enrolment was refused:</strong> { $reason }
summary-enrolment-ended = <strong>This membership has ended.</strong>

## networks/invite_created.html

invite-for = Invite for { $name }
summary-invite-created = <strong>Download the invite now. It is shown only once.</strong> Send it over a confidential channel. It expires on { $until }.
download-invite = Download invite
invite-next-step = The network's operator runs this command, and a single hospital <code>collegium node join</code> instead. The enrolment then appears on your overview.

## networks/invite.html

summary-invite = An invite is a file that lets one network request enrolment. You and the council still decide whether to admit it.
new-group = None (new group)
create-invite = Create invite
network-name = Network name
allowed-characters = Letters A–Z, digits, spaces, dots and hyphens.
group-hint = Networks in a group share one seat and their points. The group's owner must first consent with <code>collegium node group --consent</code>.

## networks/list.html

summary-networks = <strong>The consortium has { $n ->
        [one] 1 member network
       *[other] { $n } member networks
    }.</strong>
summary-networks-none = <strong>No member networks yet.</strong>
summary-networks-unhealthy = { $n ->
        [one] 1 needs
       *[other] { $n } need
    } attention.
summary-networks-pending = { $n ->
        [one] 1 enrolment is
       *[other] { $n } enrolments are
    } pending.
pending-enrolments = Pending enrolments
open-invites = Open invites
withdraw-invite = Withdraw …
members = Members
version = Version
version-incompatible = Incompatible with the hub
certificate-expires = Certificate expires
connected-of = { $n } of { $total } connected

## networks/network.html

summary-network-dismissed = <strong>This network was dismissed.</strong> It keeps its points.
summary-network-member = Member since { $time }. Its hospitals are not visible to other networks.
summary-network-no-status = <strong>No site status has been reported yet.</strong> A running node reports it automatically, unless reporting is disabled.
summary-network-connected = <strong>{ $n ->
        [one] Its hospital is
       *[other] All { $n } hospitals are
    } connected.</strong> Each task's page shows which are ready for it.
summary-network-silent = <strong>No contact since { $time }.</strong> The status below dates from then.
summary-network-site = <strong>{ $n } of { $total } hospitals { $n ->
        [one] needs
       *[other] need
    } attention.</strong>
summary-network-certificate_expiring = <strong>A certificate expires on { $time }.</strong> The hospitals will then be disconnected.
report-withdrawal = Report consent withdrawal
dismiss = Dismiss …
reported-at = reported by the network on { $time }
data-egress = Data egress
data-egress-hint = from the hospitals' egress logs
data-sent = Data sent
hospital = Hospital
with-noise = { $n } with noise
last-on = last on { $time }
no-guarantee = no guarantee
hospital-budget = up to { $used } of { $max } for all its tasks
no-egress-summary = No hospital has shared an egress summary yet. Each keeps its full log locally, and can share a summary by setting <code>share_egress_summary</code> in its policy.
recent-rounds = Recent rounds
tasks-and-points = Tasks and points
total-points = { $points } in total
keys = Keys and certificates
admitted = Admitted
pay-weight = Pay weight
pay-weight-percent = Pay weight in percent
set-pay-weight = Set pay weight …
same-group-as = Same group as
how-to-renew = Run this command on the network's server, then restart the node:
node-address = Node address
signing-key = Signing key
group = Group
site-fix-not_connected = Run <code>collegium hospital doctor</code> at the hospital to find the cause.
site-fix-server_unreachable = Run <code>collegium node doctor</code> on the network's server to find the cause.
site-fix-paused = Only the hospital can resume.
site-fix-policy_refused = Run <code>collegium node status</code> on the network's server to see which rule applied.
site-fix-model_missing = Run <code>collegium hospital fetch-model</code> at the hospital to download it.
site-fix-failed = Run <code>collegium hospital doctor</code> at the hospital for a small test run.
site-fix-certificate_expiring = Send the hospital a new invite for <code>collegium hospital renew</code>.
egress-update = { $n ->
        [one] 1 model update
       *[other] { $n } model updates
    }
egress-metrics = { $n ->
        [one] 1 set
       *[other] { $n } sets
    } of metrics
egress-scores = { $n ->
        [one] 1 set
       *[other] { $n } sets
    } of scores
egress-refusal = { $n ->
        [one] 1 refusal
       *[other] { $n } refusals
    }
egress-failure = { $n ->
        [one] 1 failure report
       *[other] { $n } failure reports
    }

## networks/macros.html

health-dismissed = Dismissed
connected = Connected
health-member = Member
health-silent = No contact
health-site = { $n ->
        [one] 1 hospital needs
       *[other] { $n } hospitals need
    } attention
health-certificate_expiring = Certificate expires soon

## withdrawals/remedy.html

summary-remedy = Recording a remedy does not delete any model. A running task continues until the council cancels it.
save = Save
remedy = Remedy
next-task = Follow-up task
next-task-hint = Select “None” if the models are kept.
remedy-option-continued = Continued from the last unaffected model
remedy-option-retrained = Retrained without the records
remedy-option-kept = Models kept, for the reason below

## withdrawals/new.html

summary-report-withdrawal = The hospital determines which rounds used the records, and the hub identifies the affected models. The hub learns nothing about the patient.
submit-report = Submit report
withdraw-first = First run this command at the hospital. It excludes the records from all further use and prints the values for this form:
first-round = First round

## withdrawals/withdrawal.html

summary-withdrawal = <strong>{ $n ->
        [one] 1 model is
       *[other] { $n } models are
    } affected by the withdrawn records.</strong>
summary-withdrawal-none = <strong>No proposal that was trained on the withdrawn records was accepted.</strong>
published-proposals = Published proposals
published-proposals-stay = The network's proposals in these rounds may have been trained on the records. Every member can still download the accepted ones, and any aggregate computed from them. The hub deletes the others after the appeal period.
impact = Impact
last-unaffected-model = Last unaffected model
only-initial-adapter = Only the task's initial model
continue-hint = Continue from the last model that was not trained on the records.
draft-follow-up = Draft follow-up task
retrain-hint = Retrain from the start. The hospital excludes the records.
draft-retraining = Draft retraining task
record-remedy-hint = Then record the remedy. It appears in the compliance reports of these models.
record-remedy = Record remedy

## settings/tokens.html

summary-tokens-expiring = <strong>Expiring within 30 days: { $names }.</strong>
summary-tokens = <strong>None of these API tokens expires within 30 days.</strong> Applications and the command line use them to authenticate.
new-token = New API token
created-by = Created by
expires = Expires
row-actions = Actions
limited-operations = limited to { $n ->
        [one] 1 operation
       *[other] { $n } operations
    }
rotate = Rotate …
revoke = Revoke …

## settings/account.html

passkeys = Passkeys
passkey-name = Passkey name, such as “Laptop”
add-passkey = Add passkey
sign-in-first = To add a passkey, sign out and sign in again first.
summary-account-token = You are signed in with an API token. To use a passkey, ask an administrator to add you as a user.
summary-account-provider = You use single sign-on. Your identity provider determines your role.
summary-account-impossible = Passkeys require a hub with a domain name and HTTPS. On this hub, use sign-in links.
summary-account-passkeys = <strong>You have { $n ->
        [one] 1 passkey
       *[other] { $n } passkeys
    }.</strong> Keep a second one on another device in case one is lost.
summary-account-none = <strong>Add a passkey now.</strong> Without one, you need a new link each time you sign in.

## settings/layout.html

tab-users = Users
tab-tokens = API tokens

## settings/new_token.html

summary-new-token = Create one API token per application. Council members need a token with the auditor role.
create-token = Create token
valid-for = Valid for

## settings/new_user.html

summary-new-user = You get a link that the user opens to register a passkey. Users who sign in with single sign-on do not need to be added.
add = Add
user-name-hint = Use Latin letters. This name appears in the audit log.

## settings/macros.html

operator-of = Operator of { $name }
role-option-auditor = Auditor: can read everything
role-option-admin = Administrator: manages the consortium

## settings/users.html

summary-users = <strong>{ $n ->
        [one] 1 user
       *[other] { $n } users
    }, including { $admins ->
        [one] 1 administrator
       *[other] { $admins } administrators
    }.</strong>
summary-users-none = <strong>No users yet.</strong> Add users so that the audit log can attribute actions to individuals.
add-user = Add user
sign-in-method = Sign-in method
last-seen = Last seen
single-sign-on = Single sign-on
passkey-named = Passkey “{ $name }”
no-passkey = No passkey yet
new-link = New sign-in link
remove = Remove …
show-more = Show more
provider-groups = Identity provider groups
provider-groups-hint = the first matching group determines the role

## settings/secret.html

summary-secret-link = <strong>This link works once and expires in 15 minutes.</strong> Send it over a confidential channel.
summary-secret-token = <strong>Copy the API token now. It is shown only once.</strong>

## sign_in/confirm.html

summary-sign-in-link = This is a one-time sign-in link. Continue only if you expected it.
link-account = Account
link-replaces-session = If you are already signed in with this browser, this account replaces the current one.

## sign_in/resubmit.html

session-expired = Your session has expired
summary-resubmit = <strong>Your input has been kept.</strong> Sign in, return to this tab and resubmit the form.
resubmit = Resubmit

## sign_in/login.html

sign-in = Sign in
summary-sign-in = Federated learning for hospital networks. Patient records stay in the hospitals.
sign-in-sso = Sign in with SSO
passkey-failed = The browser did not provide a passkey. Try again.
sign-in-passkey = Sign in with a passkey
other-sign-in-options = Other sign-in options
sign-in-link-hint = Ask an administrator for a sign-in link, or run this command on the hub host:
api-token = API token

## sign_in/redirect.html

continue = Continue
summary-signed-in = You are signed in.
summary-to-provider = Redirecting to your identity provider.

## tasks/approval.html

your-commitment = What participation involves
workload = Workload
workload-value = Up to { $rounds ->
        [one] 1 round
       *[other] { $rounds } rounds
    }. When drawn, you have up to { $training } to train and { $scoring } to score.
data-used = Data used
data-used-value = Each hospital trains on up to { $n } of its records per round.
data-used-votes = Held-out records are used to score other networks' proposals.
data-egress-value = Per round: one { $size } model update for your entire network, training metrics and scores. An update can reveal information about the records; differential privacy limits that, and a hospital's policy can require it.
approved-so-far = { $n ->
        [one] 1 network has
       *[other] { $n } networks have
    } approved so far.
decision = Decision
how-to-revoke = To revoke your approval, run this command on your network's server:
how-to-approve = To approve, run this command on your network's server. It checks with your hospitals, shows the terms and signs with your network's key, which never leaves the server. Each hospital must also approve the task in its console or with <code>collegium hospital approve</code>. For a single hospital that is usually enough, and this command is not needed. A task without differential privacy first needs <code>collegium hospital waive NAME</code>. This page updates automatically.
decline-reason = Reason for declining
decline-hint = Visible to the consortium's administrators and auditors, but not to other networks.
decline = Decline
summary-approval-requested = <strong>Your hospitals would train a model on their records and score other networks' proposals.</strong> No records leave the hospitals.
summary-approval-approved = <strong>Your network has approved this task.</strong>
summary-approval-signing = <strong>Your network has approved this task.</strong> Its node signs once the hospitals are ready.
summary-approval-declined = <strong>You have declined this task.</strong> You can still approve it later.
summary-approval-over = <strong>This task has ended.</strong> No action is needed.

## tasks/fault.html

fault-details = Fault details
observed = Observed by the hub
explanation = Network's explanation
history = History
earlier-faults = { $n ->
        [one] 1 earlier fault
       *[other] { $n } earlier faults
    }.
no-earlier-faults = No earlier faults.
ruling = Ruling
ruling-by = Upheld by { $who }: { $text }
waive = Waive fine …
uphold = Uphold fault …
summary-fault-no-fine = <strong>No fine applies,</strong> because this task has no collateral. The fault remains on record.
summary-fault-unbooked = <strong>The fine has not been booked yet.</strong> Once it is, the council can waive it.
summary-fault-open = <strong>{ $amount } of the network's collateral is withheld.</strong> Unless the council waives the fine, it is forfeited on { $until }.
summary-fault-waived = <strong>The council waived the fine of { $amount }.</strong>
summary-fault-lost = <strong>The network forfeited { $amount } of its collateral.</strong> The appeal period ended on { $until }.

## tasks/list.html

summary-tasks-none = No tasks yet. A task defines what the networks train, and on what terms.
summary-tasks-running = <strong>{ $n ->
        [one] 1 task is
       *[other] { $n } tasks are
    } running.</strong>
summary-tasks-waiting = { $n ->
        [one] 1 task is
       *[other] { $n } tasks are
    } paused or waiting.
summary-tasks-over = { $n ->
        [one] 1 task has
       *[other] { $n } tasks have
    } ended.
status = Status
all = All
task = Task
rounds-completed = Rounds completed
approvals = Approvals
n-of = { $n } of { $total }
n-required = { $n } required

## tasks/upload.html

upload-task = Upload a built task
summary-upload = A task's author builds it on a machine that has the model, with <code>collegium submit task.toml --dry-run --out task</code>. You choose its name, purpose and terms in the next step.
upload-folder = The task's folder
upload-folder-hint = Only task.json, terms.json, the initial adapter and any probe records are sent. If the task has a plugin, put its wheel into the folder too.
upload = Upload
upload-busy = Uploading …
upload-no-spec = <strong>This folder has no task.json.</strong> Choose the folder of a built task.
upload-failed = <strong>The upload failed.</strong>

## tasks/new.html

summary-draft = Name the task and set its terms. Training starts only after the council has signed and the networks have approved.
starts-from = This task continues from an earlier model. Each hospital must accept that model when it approves the task.
name-hint = Letters, digits and hyphens. Visible to everyone.
purpose-hint = Each hospital reads it before it decides.
task-template-hint = { $model }, with { $size } of trained weights.
template-selected = Selected
template-settings-hint = A template fixes the model, the records and the training settings. To change them, upload another task.
remove-template = Remove template …
available-data = Available data
held-out = Held out
patients = Patients
events = Events
statistics-hint = As reported by the networks. Each hospital rounds down and reports 0 for small groups, or adds noise (≈) if the task has differential privacy.
statistics-missing = Networks that have yet to report: { $n } of { $total }. Each node asks its hospitals, and reports once they have decided.
statistics-asking = Asking its hospitals
from-scratch = None (trained from scratch)
inputs = Inputs
plugin = Plugin
trainer = Trainer
workflow = Inside a network
workflow-fedavg = The server averages
workflow-cyclic = Cyclic: hospitals train in turn
workflow-swarm = Swarm: hospitals average in turn
module-kind-embedding-classification = Classification on frozen embeddings
module-kind-forecasting = Time-series forecasting
module-kind-image-classification = Image classification
module-kind-tabular-classification = Tabular classification
module-kind-tabular-regression = Tabular regression
module-kind-tabular-survival = Survival analysis
module-kind-text-classification = Text classification
module-kind-token-classification = Token classification
advanced-settings = Advanced settings
money-hint = Points are paid out from a budget, and networks deposit collateral.
requested-nodes-hint = Each network decides whether to participate, and can leave at any time. Networks that you do not select can still approve the task.
back = Back
submit-to-council = Submit to council
draft-name = Name
draft-purpose = Purpose, in one sentence
draft-task_template = Task template
draft-kind = Task type
draft-labels = Labels
draft-epochs = Epochs per round
epochs-value = { $n }; the steps are an upper limit
draft-inner_rounds = Inner rounds
draft-gradient_averaging = Gradient averaging
shared-noise-value = A network's server sees only the noisy sum of each step. Hospitals that rely on each other share that noise.
gradient-averaging-value = Hospitals send the gradient of every batch to their network's server, which can reveal records. Each hospital's policy must allow this.
draft-rounds = Rounds
draft-early_stopping_rounds = Early stopping after
draft-min_improvement = Minimum improvement
early-stopping-hint = Consecutive rounds below the minimum improvement. 0 turns early stopping off.
min-improvement-hint = Of the validation loss per round, in nats.
draft-proposers = Proposers per round
draft-voters = Voters per round
draft-min_seats = Minimum networks
draft-training_s = Training time limit
draft-committing_s = Commit time limit
draft-revealing_s = Reveal time limit
draft-attesting_s = Attestation time limit
draft-appeal_s = Appeal period
draft-notice_s = Notice period for new networks
draft-enrolment_s = Enrolment period
draft-with_money = Payouts and collateral
draft-requested_nodes = Networks

## tasks/macros.html

pending = pending
waiting-for = Waiting for { $names }.
deadline-in = deadline in { $time }
deadline-passed = deadline passed
step-training = Training
step-voting = Voting
step-done = Done
party-network = The network
failure-not_drawn = It ended before its roles were drawn: the draw expired, or the council stopped it.
failure-interrupted = The council stopped it, by pausing the task or voiding an earlier round.
failure-too_few_proposals = It needed { $needed } proposals and got { $count }. None came from { $names }.
failure-too_few_votes = It needed { $needed } votes and got { $count }. None came from { $names }.
failure-undecided = Missing votes left the { $n ->
        [one] proposal
       *[other] proposals
    } of { $names } undecided.
failure-unscored = Too few voters could score the { $n ->
        [one] proposal
       *[other] proposals
    } of { $names }.
failure-refused = The voters refused the { $n ->
        [one] proposal
       *[other] proposals
    } of { $names }, which left too few.
failure-disagreement = No majority of the voters computed the same new model.
failure-worse = { $names } found the new model worse than the one before, which left too few in favour.
not-validated = not validated yet
terms-draw = The task has { $rounds ->
        [one] 1 round
       *[other] { $rounds } rounds
    }. Each round draws up to { $proposers } proposers to train and up to { $voters } voters to score. Anyone can verify the draw.
terms-early-stopping = Training stops early if the validation loss falls by less than { $min } nats in { $n ->
        [one] a round
       *[other] each of { $n } consecutive rounds
    }.
terms-seats = A round requires { $seats } participating networks. Networks in the same group count as one.
terms-start = No round starts before { $time }.
terms-enrolment = The first round waits up to { $time } for all networks to decide, unless the admin starts it.
terms-notice = Networks that join the consortium later have a notice period of { $time }.
terms-dishonest = A round of { $seats } networks survives { $n ->
        [0] no dishonest network
        [one] 1 dishonest network
       *[other] { $n } dishonest networks
    }.
terms-dishonest-all = If all { $seats } take part, it survives { $n }.
terms-dishonest-more = More can block or decide a round. Where the honest networks disagree, even one can tip a vote or stop the task.
terms-time = Time limits: { $training } for training, { $scoring } for scoring and committing, { $revealing } each for opening and revealing, and { $attesting } for attesting.
terms-unless-unscored = A private task without probe records has no scores, and survives none.
terms-tolerance = A proposal is accepted unless the voters find that it makes the model clearly worse (an effect below { $limit } nats), or is over four times as large as the median update. A round is rejected if most voters find that the aggregate of the accepted proposals makes the model worse.
terms-noisy-votes = A proposal is accepted unless the voters' noisy test on their held-out patients finds it harmful, or it is over four times as large as the median update.
terms-quality = The task pauses if the networks refuse each other's work, or if the model is harmed or stays at the trivial answer.
terms-points = A final or rejected round awards up to 1,000 points, shared among its proposers by their pay weights. An accepted proposal earns its share, and one that a majority refuses costs as much. A voter that skips a duty forfeits one share. How it votes does not change its points in such a round. An aborted round pays nobody, and is repeated.
terms-money = Points are paid out from a budget. Each network deposits collateral, and is fined 1 % of it for not responding, 5 % for an unrevealed vote and 20 % for a broken model update.
terms-no-money = The task has no payouts, collateral or fines.
terms-council = The council can pause or cancel the task. It has { $time } after a round to void its model and points, and as long after the task to withhold a network's points. A network can leave at any time.
terms-records = Patient records stay in the hospitals. Model updates, training metrics, scores and signatures leave them.
example-caption = Synthetic example. The model is trained to produce the highlighted part.
training-objective = Training objective
output = Output
survival-event = Event
free-text = Free text
base-model = Base model
steps-of = { $steps ->
        [one] 1 step
       *[other] { $steps } steps
    } per hospital and round, batch size { $records }
no-spec = The hub does not have this task's spec.
wait-decision = { $who } has not decided yet.
wait-approval_expired = { $who } must renew its approval.
wait-plugin_not_approved = { $who } has not approved the task's plugin.
wait-no_records = { $who } has not registered records for the task.
wait-model_missing = { $who } has not fetched the base model.
wait-statistics_only = { $who } has approved neither training nor voting.
wait-outside_hours = { $who } permits no work at this time.
wait-server_unreachable = { $who } cannot reach its own server.
wait-policy_refused = { $who } has a policy that forbids the work.
wait-failed = { $who } failed in its last attempt.
wait-paused = { $who } has paused the work.
wait-too_many_aborts = { $who } must unpause the task, which paused itself after several aborted rounds in a row.
wait-not_drawn = { $who } must unpause the task, which paused itself because a round was not drawn in time.
wait-work_refused = { $who } has paused the task, because the networks refuse each other's work.
wait-model_harmed = { $who } has paused the task, because the model is harmed.
wait-model_trivial = { $who } has paused the task, because the model is not usefully better than the trivial answer.
wait-too_few_hospitals = { $who } has too few hospitals that are ready.
wait-too_few_networks = { $who } must admit more networks or cancel the task, because too few are left to take part.
wait-refused = { $who } has refused.
wait-undelivered = { $who } has not received the final model.
wait-hospitals_refused = { $who } cannot take part, because hospitals that it needs have refused.
wait-hospitals_not_ready = { $who } has approved, and waits for its hospitals.
wait-notice_period = { $who } was admitted too recently to take part.
wait-no_collateral = { $who } has not deposited enough collateral.
wait-no_gas = { $who } cannot pay for a round's transactions.
wait-no_coordinator = { $who } cannot start a round coordinator.
wait-overdue = { $who } is late with its next step.
wait-scheduled = { $who } has scheduled a later start.
wait-not_connected = { $who } cannot be reached.
wait-working = { $who } is working.
wait-since = Since { $since } ({ $time })
party-hospital = The hospital
party-hub = The hub
party-chain = The chain
party-council = The council
state-offered = Not decided
state-approved = Approved
state-refused = Refused
state-ready = Ready
state-in_round = In round { $n }
state-finished = Finished
state-blocked = Blocked
state-since = Since { $time }
hospitals-unnamed = { $n ->
    [one] One hospital does not share its status
   *[other] { $n } hospitals do not share their status
}
hospitals-hidden = Not visible to other networks
stage-running = Running
stage-waiting = Waiting
stage-paused = Paused
stage-ending = Ending
stage-cancelled = Cancelled
stage-stopped_early = Stopped early
stage-forged = Forged model
stage-expired = Expired
stage-finished = Finished
phase-requested = Requested
phase-training = Training
phase-opening = Opening
phase-committing = Committing
phase-revealing = Revealing
phase-attesting = Attesting
phase-final = Done
phase-rejected = Rejected
phase-aborted = Aborted
phase-hint-requested = Proposers and voters are being drawn.
phase-hint-training = The proposers are training in their hospitals. Each submits one sealed proposal.
phase-hint-opening = The sealed proposals are being opened. It is too late to copy another network's proposal.
phase-hint-committing = The voters are scoring each proposal on their own records and committing to their votes.
phase-hint-revealing = The voters are revealing their votes.
phase-hint-attesting = Each voter aggregates the accepted proposals independently and attests to the result.
rule-weighted_mean = Mean, weighted by the networks' sizes
rule-mean = Mean
rule-closest_majority = Closest majority (robust; only for similar networks)
rule-coordinate_median = Coordinate-wise median (robust to outliers)
rule-trimmed_mean = Trimmed mean
missed-training = { $name } did not submit a proposal.
missed-opening = The proposal of { $name } was not opened.
missed-committing = { $name } did not vote.
missed-revealing = { $name } did not reveal its vote.
missed-attesting = { $name } did not vote on the new model.
missed-because-unknown = The reason is unknown.
missed-because-not_connected = Its node is not connected to the hub.
missed-because-no_reply = Its node did not reply to the request.
missed-because-node_failed = Its node failed.
missed-because-inner_failed = The job failed inside the network.
missed-because-hospitals_unavailable = Its server was down, or too few of its hospitals could work.
missed-because-too_late = Its hospitals did not finish in time.
missed-because-policy_refused = A hospital's policy refused the job.
missed-because-not_approved = It has revoked its approval.
missed-because-incompatible_version = Its node and the hub run incompatible versions.
missed-because-aggregate_mismatch = Its node reports that the model of an earlier round is forged.
missed-because-chain_unavailable = Its node cannot reach the chain.
missed-because-hub_unavailable = Its node could not exchange artifacts with the hub. The hub may be the cause.
missed-because-wrong_key = Its node signs with a key other than the registered one.
missed-because-signer_unavailable = Its signer is not responding.
missed-because-reply_rejected = Its reply was rejected as invalid.
missed-because-refused = Its node refused the request.
fault-silent = { $name } did not respond
fault-unrevealed = { $name } did not reveal its vote
fault-broken = { $name } submitted a broken model update

## tasks/processing_record.html

summary-processing-record = <strong>{ $n ->
        [one] 1 network participates
       *[other] { $n } networks participate
    } in this task. Patient records stay in the hospitals.</strong> This report contains the information for Article 30 GDPR that the hub holds as of { $time }.
processing = Processing activity
description = Description
processing-description = Hospitals fine-tune the language model { $model } ({ $method }) on their own machines. The networks' proposals are scored and aggregated.
records-labelled-text = Texts, each with one of these labels: { $labels }.
records-columns = Records with these columns: { $columns }.
processing-description-module = Federated training of a model ({ $kind }). The records stay in the hospitals.
records-note = Raw notes, of which the model learns the whole text.
records-conversation = Prompts or conversations, each with a written completion.
period = Period
period-over = From { $begin } to { $end }.
period-open = Since { $begin } (ongoing).
participants = Participants
self-reported = hospital and record counts are self-reported
hospitals = Hospitals
records = Records
type = Type
count = Count
size = Size
recipients = Recipients
measures = Technical measures
retention = Retention
retention-unnamed = Artifacts that no round references are deleted after { $n ->
        [one] 1 day
       *[other] { $n } days
    }.
to-be-completed = To be completed by the controller
to-be-completed-hint = not known to the hub
transfer-adapter = Model updates
transfer-report = Training reports
transfer-vote = Votes
transfer-attestation = Attestations
recipient-hub = the hub's operator
recipient-token_holders = all networks and anyone with access to the hub
recipient-chain_readers = anyone who can read the chain
measure-records_stay_in_hospitals = Records are read only in the hospital that holds them.
measure-approval_by_each_network = Each network approves the task with its own key.
measure-council_signs_actions = Admitting a network or creating a task requires the council's signatures.
measure-signed_messages = Everything that a network submits is signed.
measure-artifacts_checked_by_digest = Every artifact is verified against its digest.
measure-proposals_scored_by_vote = Other networks score each proposal before it is accepted.
measure-access_by_role = Access to the hub is role-based.
measure-audit_log_anchored = The audit log is anchored on chain.
measure-tls = Connections to the hub are encrypted with TLS.
measure-single_sign_on = Users sign in with single sign-on.
retention-named_artifacts_kept = The hub keeps accepted proposals, reports and models indefinitely. It deletes other proposals after the task's appeal period.
retention-audit_log_kept = The hub keeps its audit log indefinitely.
retention-chain_not_erasable = Scores, digests and signatures on the chain cannot be erased.
controller-field-controllers = Controllers and their contact details
controller-field-data_protection_officer = Data protection officer
controller-field-purpose = Purpose
controller-field-legal_basis = Legal basis
controller-field-data_subjects = Categories of data subjects
controller-field-personal_data_categories = Categories of personal data
controller-field-processors = Processors
controller-field-third_countries = Transfers to third countries
controller-field-erasure_at_hospitals = Erasure periods at the hospitals
controller-field-organisational_measures = Organisational measures

## tasks/quality.html

quality-title = Is the model getting better?
summary-quality = <strong>{ $metric } { $source }.</strong>
summary-quality-partial = Networks that have reported: { $n } of { $total }.
quality-source-validation = on the hospitals' test patients
quality-source-probes = on the probe records
quality-source-heldout = on the voters' held-out records
quality-source-votes = in the networks' votes
quality-interval = 95 % interval { $range }
quality-curve = { $metric } by round
quality-start = Start
quality-hint-probes = Shaded: the 95 % interval. The probe records are public.
quality-hint-heldout = Shaded: the 95 % interval. Each point is the networks' median on their held-out records.
quality-hint-votes = How much less the voters' records surprise the model than at the start. Shaded: the voters' range.
quality-hint-validation = The task's own metric follows when the hospitals validate the last model.
quality-none-private = There is no curve, because this private task has neither probe records nor noisy votes.
quality-none-forged = There is no curve, because the first model is forged.
quality-none-no-round = There is no curve, because no round has been scored yet.
quality-none-no-model = There is no curve, because no round has produced a model that counts.
quality-none-no-metric = There is no curve, because no voter has reported a metric.
quality-hint-noise = The points carry privacy noise, which the interval includes.
quality-trivial = trivial answer: { $value }
quality-rejected = rejected round
alert-work_refused = After round { $round }, the networks refuse each other's work.
alert-model_harmed = After round { $round }, the model is harmed.
alert-model_trivial = After round { $round }, the model is not usefully better than the trivial answer.
alert-earlier = { $round ->
    [0] At the start: { $metric }.
   *[other] After round { $round }: { $metric }.
}
alert-advice-work_refused = Check that all hospitals code the labels and units alike, and that no network tampers with its updates.
alert-advice-model_harmed = Check that no network has swapped labels or other units, and that the learning rate is not too high.
alert-advice-model_trivial = Check that all hospitals code the labels alike, that the inputs predict the target, and that there are enough patients for the privacy noise.
alert-options = The task keeps the privacy budget of { $n ->
    [one] one round
   *[other] { $n } rounds
}. An admin can unpause it, or the council can cancel it. Otherwise it expires on { $until }.
alert-void = To go on from an earlier model, the council can void the rounds after it within their appeal period:

## tasks/round.html

summary-round-final = <strong>This round produced a new model.</strong>
summary-round-rejected = <strong>This round was rejected, so the model is unchanged.</strong>
acceptance-threshold = Acceptance threshold
n-nats = { $value } nats
effect-nats = Median loss reduction: { $effect } nats
effect-noisy = Median score of the noisy test: { $effect }
work-training = Training
work-committing = Voting on the proposals
work-attesting = Voting on the new model
view-transactions = View this round's transactions
summary-round-aborted = <strong>This round was aborted and does not count.</strong>
summary-round-open = <strong>This round is in progress.</strong>
summary-round-proposals = { $n } of { $total } proposals were accepted.
view-model = View model
proposal-effects = Effect of each proposal
bars-legend = right of the centre is better; refused if left of the dashed line
weight-share = Weight by size: { $share }
training-report-sites = Hospitals: { $sites }
training-report = Self-reported: { $sites ->
        [one] 1 hospital
       *[other] { $sites } hospitals
    }, { $records ->
        [one] 1 record
       *[other] { $records } records
    }.
report-loss = Training loss went from { $first } to { $last }.
not-scored = Not scored
being-scored = Being scored
sealed = Sealed
still-training = Training
not-submitted = Not submitted
loss-rose = Its own report shows that the training loss increased. Ask the network whether its data has changed.
absences-and-faults = Absences and faults
fault-label = Fault: { $what }.
timeline = Timeline
timeline-hint = started { $time }, duration { $duration }
timeline-legend-missing = Dashed: not submitted
scores-by-voter = Scores by voter
scores-by-voter-hint = in nats; hidden until the reveal phase
scores-noisy-hint = results of a noisy test on held-out patients; hidden until the reveal phase
voter = Voter
own-proposal = own proposal
not-received = Not received
data-transferred = Data egress from the networks
patient-records = Patient records
none = None
proposals = Proposals
adapters-of-size = { $n ->
        [one] 1 model update
       *[other] { $n } model updates
    } of { $size }
votes = Votes
from-networks = from { $n ->
        [one] 1 network
       *[other] { $n } networks
    }
confirmed = Confirmed on chain
yes = Yes
not-confirmed = Not yet: a chain reorganisation could still change it.
parent-digest = Parent
aggregate-digest = Aggregate
gas = Gas
standing-accepted = Accepted
standing-refused = Refused
standing-unscored = Too few scores
standing-broken = Broken
standing-undecided = Undecided
standing-reason-lowest = <strong>Refused: this update is over four times as large as the median, or ruins the model.</strong>
standing-reason-refused = <strong>Refused: this proposal makes the model clearly worse.</strong>
standing-reason-one-voter = <strong>Refused by the only other voter.</strong> One network's records cannot show that a proposal is harmful elsewhere.
standing-reason-unusable = <strong>Refused: the only other voter found the file unusable.</strong>
standing-reason-tie = <strong>Refused: one of the two other voters objected, and the other measured no gain.</strong>
standing-reason-unscored = <strong>Excluded: too few voters scored this proposal.</strong> This does not count against the proposer.
standing-reason-broken = <strong>Excluded: most voters found the file unusable.</strong>
standing-reason-undecided = <strong>Undecided: the missing votes could have changed the outcome.</strong> This does not count against the proposer.
summary-round-voided = <strong>The council voided this round.</strong> Its model and points no longer count.
summary-forged = <strong>The model of round { $round } is forged:</strong> it is not the aggregate of the accepted proposals. Do not use it or any later model.
points-awarded = Points awarded
voided = voided
points-lost = Only a proposal that a majority found harmful or broken, or a voter that skipped a duty, loses points.
void = Void round …

## tasks/task.html

votes-no-scores = This private task has no probe records, and its hospitals are too small for noisy votes or it pays for none. So nobody scores its proposals, and it survives no dishonest network.
summary-voter-metric = { $records }: { $metric }.
summary-task-waiting = <strong>{ $n ->
        [one] 1 more network
       *[other] { $n } more networks
    } must participate before a round can start.</strong>
summary-task-round = { $round } is in progress.
summary-task-scheduled = The task starts automatically on { $time }.
summary-task-stalled = <strong>The task is held up.</strong>
summary-task-running = The next round starts automatically.
summary-task-paused = The task is paused after { $n } of { $total } rounds, until the council unpauses it.
summary-task-held = The hub has paused the task after { $n } of { $total } rounds.
summary-task-ending = The council has cancelled the task. Its last round is still open.
summary-task-cancelled = The council cancelled the task after { $n } of { $total } rounds.
summary-task-stopped_early = Training stopped after { $played } of { $total } rounds, because { $n ->
        [one] the last round did not improve
       *[other] none of the last { $n } rounds improved
    } the model enough.
summary-task-forged = The council should void that round, which restores the model before it.
summary-task-expired = The task expired after { $n } of { $total } rounds because it was inactive for too long.
summary-task-finished = The task finished after { $total ->
        [one] 1 round
       *[other] { $total } rounds
    }.
pause = Pause
start-task = Start with these { $n } of { $total } …
joins-next-round = Joins the next round
summary-task-enrolling = The task starts when all networks have decided, or on { $time }.
points-title = Who earned what?
points-by-round = Points by round
points-hint = only networks drawn to train earn points; each amount links to its transactions
points-none = Points are awarded at the end of each round.
points-so-far = Points after { $n ->
        [one] 1 round
       *[other] { $n } rounds
    }.
points-others = { $n ->
        [one] 1 more network is
       *[other] { $n } more networks are
    } in the ledger.
terms-brief = Rounds: { $rounds }. Each needs at least { $seats } networks.
terms-technical = Technical details: time limits and thresholds
terms-all = All terms
phase = Phase
unpause = Unpause
cancel-task = Cancel task …
progress-pending = Not reported
progress-percent = { $n } % done
time-left-about = about { $time } left
time-left-short = under a minute left
time-left-exceeded = taking longer than estimated
work-evidence = Evidence of new work
work-evidence-shown = Shows new work
work-evidence-flagged = No evidence of new work
work-evidence-unknown = Cannot tell
work-evidence-caution = An honest but unusual network, such as one with other patients or scanners, can look the same as an idle one. Ask a flagged network before the council acts. A flag does not change its pay.
withhold-points = Withhold points …
release-points = Release …
points-withheld = Withheld by the council: { $reason }
work-evidence-hint = The score compares the networks' accepted updates, without the part that could be copied from earlier rounds. It does not measure quality, and may miss a network that trained only once, or networks that share one update.
work-evidence-too-few = The networks' work cannot be compared: no round has at least four accepted proposals. The points show only whose proposals were accepted.
work-evidence-inconclusive = The networks' work cannot be compared so far: their updates agree too little, as in converged or noisy rounds. The points show only whose proposals were accepted.
loss-change = Loss change { $median } nats (voters: { $low } to { $high })
rounds = Rounds
round = Round
result = Result
duration = Duration
warnings = Warnings
proposals-accepted = { $n } of { $total } proposals accepted
proposal-not-accepted = The proposal of { $name } was not accepted.
approved = Approved
revoked = Revoked
network = Network
points = Points
collateral = Collateral
in-notice = Joined recently; still in its notice period.
terms = Terms
number = Number
terms-digest = Terms digest
spec-digest = Task spec digest
budget = Budget
funded = Funded
paid-out = Paid out
refunded = Refunded
how-to-pay = Payments must be signed with the account owner's key:
compliance-reports = Compliance reports
processing-record = Record of processing activities
processing-record-hint = For your data protection officer.
evidence = Evidence bundle
evidence-hint = Can be verified without the hub, and its signatures even without the chain. Contains the entire audit log, including user names.
duplicate-task = Draft a similar task
