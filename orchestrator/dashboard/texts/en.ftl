### All that the dashboard says, in English. The syntax is that of Project Fluent.
### A text whose id begins with lead- opens a page; tests/integration/orchestrator/dashboard/test_page_summaries.py shows each.

## base.html

skip = Skip to the content
pages = Pages
live = Live
live-lost = The connection to the hub is lost. What you see may be old. Trying again …
live-ended = Your session has ended. What you typed is still here.
sign-in-elsewhere = Sign in, in a new tab
theme = Switch between light and dark
sign-out = Sign out
copied = Copied
place-overview = Overview
place-own = Your network
place-networks = Networks
place-tasks = Tasks
place-models = Models
place-council = Council
place-ledger = Ledger
place-audit = Audit
place-settings = Settings
role-admin = Administrator
role-operator = Operator
role-auditor = Auditor
role-coordinator = Round coordinator
role-host = On the hub's machine
role-none = Stranger
unit-days = { $n ->
        [one] 1 day
       *[other] { $n } days
    }
unit-hours = { $n } h
unit-minutes = { $n } min
unit-seconds = { $n } s
list-and = { $first } and { $last }
list-more = { $n } more
list-none = nobody

## ui.html

print = Print, or save as PDF
key-of = The key of { $network }
task-n = Task { $n }
task-round = { $task }, round { $round }
round-n = Round { $n }
before-training = Before
copy = Copy
for-machines = For a check by machine
refused = That was not done.
leave = Leave it as it is
older = Older ones
refused-invalid_field = Please check the marked field.
refused-name_taken = Somebody has that name already.
refused-wrong_check_number = The check number is not the same. Have it read out again. If it still differs, these are not that network's keys.
refused-bad_passkey = The passkey was not accepted.
refused-bad_signature = A signature in the file is not a member's.
refused-invalid_governance_action = This is no valid file of a resolution.
refused-other_action = This file belongs to another resolution.
refused-unauthenticated = That did not sign you in.
refused-not_allowed = You may not do that.
refused-not_found = What you named is not there.
refused-conflict = That does not fit how things stand now.
refused-unavailable = That is not possible at the moment.
refused-webhook_refused = Messages cannot be sent to this address.
refused-initial_adapter_is_affected = That task begins with a model that has learnt from the withdrawn records.

## ask.html

reason = Why?
reason-hint = Write nothing about a patient.
ask-council = You prepare a resolution. It takes effect when the council's members have signed it.
ask-dismiss = Dismiss { $name }?
lead-ask-dismiss = It loses its access to the hub at once, even during a round, and is drawn no more. It keeps its points, and what it added stays in the models. If it owns its group, the group's unclaimed pay is held.
ask-dismiss-yes = Prepare the dismissal
ask-refuse = Refuse { $name }?
lead-ask-refuse = It stays outside. With a new invitation it can ask again.
ask-refuse-yes = Refuse
ask-pause = Pause { $name }?
lead-ask-pause = A round that is open ends without a result, and without blame for anybody. The last model stays.
ask-pause-yes = Prepare the pause
ask-unpause = Let { $name } go on?
lead-ask-unpause = The next round begins from the last model.
ask-unpause-yes = Prepare it
ask-cancel = End { $name } for good?
lead-ask-cancel = A round that is open is played to its end. No other begins. This cannot be undone.
ask-cancel-yes = Prepare the end
ask-void = Take back the points of round { $round }?
lead-ask-void = Its model and its faults stay. This cannot be undone.
ask-void-yes = Prepare it
ask-waive = Waive the fine of { $name }?
lead-ask-waive = It gets back what was set aside of its deposit. The fault stays on record.
ask-waive-yes = Prepare the waiver
ask-upheld = Let the fault of { $name } stand?
lead-ask-upheld = The network reads your reason. The fault no longer waits for a decision.
ask-upheld-yes = Let it stand
ask-explained = What kept { $name }?
lead-ask-explained = The consortium's administrator reads this before judging. Other networks do not.
ask-explained-yes = Send it
ask-discard = Discard this resolution?
lead-ask-discard = The hub forgets it. Signatures that somebody has kept stay good until it expires.
ask-discard-yes = Discard it
ask-check = Check the whole log again?
lead-ask-check = The hub reads every entry again. A long log takes some minutes.
ask-check-yes = Check it
ask-link = Make a sign-in link for { $name }?
lead-ask-link = Whoever opens it can make a passkey in that name. If a passkey was lost, remove that one too.
ask-link-yes = Make the link
ask-remove-user = Remove { $name }?
lead-ask-remove-user = This revokes their sessions and passkeys, and all tokens, invitations and webhooks that they created. People who got their passkey through this user's link need a new link, except you. With single sign-on, also remove the user at your identity provider.
ask-remove-user-yes = Remove
ask-remove-passkey = Remove this passkey?
lead-ask-remove-passkey = Nobody can sign in with it any more, and other sessions of its owner end. Tokens, passkeys, invitations and webhooks that were created with it are revoked too.
ask-remove-passkey-yes = Remove
ask-rotate = Renew this access?
lead-ask-rotate = You get a new secret. The old one is worthless from that moment: have the program's settings at hand.
ask-rotate-yes = Renew it
ask-revoke = Revoke this access?
lead-ask-revoke = The program that uses it is shut out at once. Tokens, passkeys, invitations and webhooks that were created with it are revoked too.
ask-revoke-yes = Revoke it
ask-try = Send a message to try it?
lead-ask-try = It says that it is only a try.
ask-try-yes = Send it
ask-remove-webhook = Tell this system nothing more?
lead-ask-remove-webhook = Messages that it has not taken yet are dropped.
ask-remove-webhook-yes = Remove

## audit.html

lead-audit-empty = Nothing has been done at this hub yet.
lead-audit-checking = <strong>The hub is checking the log:</strong> { $n } of { $all } entries so far, and nothing is wrong with them.
lead-audit-gap = <strong>{ $n ->
        [one] One entry was
       *[other] { $n } entries were
    } lost when a backup was restored, as the log itself says.</strong> The others are unchanged.
lead-audit-whole = <strong>The log is whole: of { $n } entries that the hub had checked by { $time }, none was changed and none is missing.</strong>
sealed-rows = { $n } of { $all } are sealed on the shared record.
export-log = Export the log
check-again = Check it again …
check-yourself = Check it yourself
check-yourself-is = You need not believe the hub. Export the log, and run this on any machine, with your own way to the shared record. The evidence of one task is on that task's page.
user-or-word = Person or word
role = Role
outcome-done = Done
from-day = From (UTC)
to-day = To (UTC)
search = Search
did-what = Did what
who = Who
none-further = None among these entries; older ones have not been searched yet.
none-found = No entry is like that.
lead-audit-changed = <strong>The log is not whole: entry { $n }, or one that was sealed with it, was changed.</strong>
lead-audit-missing = <strong>The log is not whole: entry { $n } is missing.</strong>
did-invite_network = Invited a network
did-enrol = Asked to join
did-approve_enrolment = Approved a request to join
did-refuse_enrolment = Refused a request to join
did-end_enrolment = Prepared a dismissal
did-admit_node = Prepared an admission
did-create_task = Prepared a task
did-draft_task = Drafted a task
did-pause_task = Prepared a pause
did-unpause_task = Prepared a task's going on
did-cancel_task = Prepared a task's end
did-draft_action = Prepared a resolution
did-submit_action = Handed in a resolution
did-sign_action = Signed a resolution
did-discard_action = Discarded a resolution
did-approve_task = Approved a task
did-decline_task = Said no to a task
did-revoke_task = Left a task
did-rotate_signer = Changed a network's key
did-explain_fault = Explained a fault
did-uphold_fault = Let a fault stand
did-propose = Took in a sealed update
did-open_proposal = Unsealed an update
did-commit = Took in sealed scores
did-reveal = Unsealed scores
did-attest = Took in a confirmation
did-report_absences = Noted who is missing
did-create_grant = Let a network at a round's files
did-put_artifact = Stored a file
did-put_task_template = Offered a base model
did-record_evaluation = Recorded a test result
did-report_sites = Declared its hospitals
did-report_egress = Declared what left a hospital
did-publish_policy = Declared its rules
did-report_withdrawal = Reported a withdrawn consent
did-record_remedy = Recorded what was done about a withdrawal
did-sign_in = Signed in with a secret
did-show_sign_in = Opened a sign-in link
did-sign_in_by_link = Signed in with a link
did-sign_in_by_passkey = Signed in with a passkey
did-finish_single_sign_on = Signed in by the organisation
did-sign_in_node = Signed in with a network's key
did-sign_out = Signed out
did-add_passkey = Added a passkey
did-remove_passkey = Removed a passkey
did-create_user = Added a user
did-delete_user = Removed a user
did-create_user_link = Made a sign-in link for a user
did-create_ticket = Made a sign-in link
did-dashboard_link = Made a sign-in link on the hub's machine
did-create_token = Made an access
did-rotate_token = Renewed an access
did-revoke_token = Revoked an access
did-create_webhook = Added a system to be told
did-delete_webhook = Removed a system to be told
did-verify_audit_log = Had the log checked
did-restore = Restored a backup

## alerts.html

look = Look at it
alert-chain-never = It has read nothing yet. Check that its worker runs.
alert-action = A resolution waits for the council
alert-action-is = { $detail }. { $n ->
        [one] One more member has
       *[other] { $n } more members have
    } to sign.
alert-action-else = If they do not, it expires on { $until }.
alert-action-do = Have it signed
alert-enrolment = { $subject } asks to join
alert-enrolment-is = Since { $since }. Its keys have to be compared by telephone; that takes two minutes.
alert-enrolment-else = If nobody decides, it stays outside.
alert-enrolment-do = Check and decide
alert-fine = { $name } is fined for round { $round }
alert-fine-is = Part of its deposit for { $task } is set aside.
alert-fine-else = If nobody decides, it loses that on { $until }.
alert-fine-do = Judge
alert-withdrawal = Consent was withdrawn at { $name }
alert-withdrawal-is = The network has used the records for { $task }.
alert-withdrawal-else = If nobody decides, the models stay as they are, and their papers say so.
alert-withdrawal-do = Decide
alert-approvals = { $task } needs { $n ->
        [one] one more network
       *[other] { $n } more networks
    }
alert-approvals-is = It was created on { $since }.
alert-approvals-else = If nobody approves, no round begins.
alert-approvals-do = See who is missing
alert-paused = { $task } is paused
alert-paused-is = The council paused it, several rounds in a row were aborted, or a round was not drawn in time.
alert-paused-else = If nobody decides, no round begins.
alert-paused-do = Decide
alert-approval_requested = Take part in { $task }?
alert-approval_requested-is = You are asked since { $since }.
alert-approval_requested-else = If you do not answer, you are not asked to do anything.
alert-approval_requested-do = Read and decide
alert-own_fine = You are fined for round { $round }
alert-own_fine-is = Part of your deposit for { $task } is set aside.
alert-own_fine-else = Unless the council waives it, you lose that on { $until }.
alert-own_fine-do = Say what happened
alert-own_certificate = Renew the certificate of your server
alert-own_certificate-is = Your hospitals connect with it.
alert-own_certificate-else = If nobody does, they lose their connection on { $until }.
alert-own_certificate-do = Show me how
alert-chain = The hub hears nothing from the shared record
alert-chain-is = These pages show how things stood on { $since }. Check that the hub's worker runs.
alert-endpoint = A way to the shared record is disturbed
alert-endpoint-is = The hub says: { $detail }
alert-audit = The audit log is not whole
alert-audit-is = Something is wrong at entry { $n }.
alert-maintenance = The hub needs care
alert-maintenance-is = It says: { $detail }
alert-late = Round { $round } of { $task } is overdue
alert-late-is = Its time ended on { $since }, and the hub has not moved it on. Check that its worker runs.
alert-coordinator = The coordinator of round { $round } of { $task } has stopped
alert-coordinator-is = The hub starts it again. { $detail }
alert-webhook = Another system takes no messages
alert-webhook-is = The last try: { $detail }
alert-silent = Nothing is heard from { $name }
alert-silent-is = It was last heard on { $since }.
alert-site = { $subject } of { $name } needs attention
alert-site-is = { $detail }, since { $since }.
alert-certificate = A certificate of { $name } ends
alert-certificate-is = On { $until } its hospitals lose their connection. Its operator has to renew it.
problem-not_connected = Not connected
problem-server_unreachable = The network's server does not answer
problem-stopped = Stopped by its own switch
problem-policy_refused = Its own rules refused the work
problem-model_missing = The base model is missing
problem-failed = Its last work failed
problem-certificate_expiring = Its certificate ends soon

## ledger.html

lead-ledger-own = <strong>Your network has { $points } points.</strong>
lead-ledger = <strong>The most points, { $points }, went to { $name }.</strong>
lead-ledger-empty = <strong>Nobody has points yet.</strong> They come with the first final round.
lead-ledger-fines = { $n ->
        [one] One fine
       *[other] { $n } fines
    } can still be waived.
over-all-tasks = over all tasks
earned = Earned
faults = Faults
newest-first = newest first
fine-waived = { $amount } waived
fine-open = { $amount } set aside
fine-lost = { $amount } lost
recorded = What the hub put on the shared record
only-refused = Only what was refused
about = About
when = When
intent-refused = Refused
intent-mined = Recorded
transaction = Transaction
block = Block
intent-action = A resolution of the council
intent-anchor = A seal of the audit log
intent-request_round = A round began
intent-advance = A round moved on
intent-book = A round's fines were booked
intent-claim = A payment for points
intent-withdraw = A deposit went back
intent-refund = The rest of a budget went back
intent-approval = The approval of { $name }
intent-revocation = { $name } left a task
intent-rotation = A new key of { $name }
intent-proposal = The sealed update of { $name }
intent-opening = The update of { $name }
intent-commit = The sealed scores of { $name }
intent-reveal = The scores of { $name }
intent-attestation = The confirmation of { $name }

## overview.html

lead-decisions = <strong>{ $n ->
        [one] One thing waits
       *[other] { $n } things wait
    } for your decision.</strong>
lead-decisions-of-others = <strong>{ $n ->
        [one] One thing waits
       *[other] { $n } things wait
    } for a decision.</strong>
lead-training = { $n ->
        [one] One hospital network is
       *[other] { $n } hospital networks are
    } teaching a language model together; their records stay at home.
lead-resting = Here hospital networks teach a language model together; their records stay at home. No round is running now.
lead-no-task = There is no task yet.
lead-no-network = No network has joined yet.
lead-problems = { $n ->
        [one] One thing is
       *[other] { $n } things are
    } degraded.
lead-calm = Nothing waits for a decision, and nothing is degraded.
invite = Invite a network
new-task = New task
waits-for-you = Waits for you
waits = Waits for a decision
ends-first = the most urgent first
round-of = Round { $n } of { $all }
rounds-done = { $n } of { $all ->
        [one] 1 round
       *[other] { $all } rounds
    } done.
open-newest = Open the newest model
degraded = Degraded
recently = Recently
nothing-yet = Nothing yet.
event-enrolment-received = { $network } asked to join
event-node-admitted = { $name } was admitted
event-node-dismissed = { $name } was dismissed
event-task-created = A task was created
event-task-approved = { $name } approved
event-task-declined = { $name } said no
event-task-revoked = { $name } took its approval back
event-task-paused = The task was paused
event-task-unpaused = The task goes on
event-task-ended = The task is over
event-round-drawn = Lots were drawn; training began
event-round-proposed = { $name } has trained
event-round-committed = { $name } has scored
event-round-tallied = { $accepted } of { $all } updates were taken in
event-round-closed-final = Round { $round } made a new model
event-round-closed-rejected = Round { $round } made no better model
event-round-closed-aborted = Round { $round } was broken off
event-round-voided = The points of round { $round } were taken back
event-fault-recorded = { $name } has a fault
event-fault-waived = The fine of { $name } was waived
event-withdrawal-declared = A consent was withdrawn

## papers.html

privacy-spent = Privacy spent
as-declared = as the hospitals declare it, for the whole task
noise = Noise on updates
declared-by = Declared by
hospitals-of = { $n } of { $all } hospitals
epsilon-is = ε bounds what all updates of a hospital together can tell about its records; smaller is safer. Scores and exact figures are not covered by it.
remedy-reason = Reason: { $text }
withdrawals = Withdrawn consent
withdrawn = On { $time }, records were withdrawn that were used from { $round } on.
noise-not_reported = Not declared
noise-no_updates = No update has left
noise-never = None: there is no bound
noise-sometimes = On some only: there is no bound
noise-always = On all: ε at most { $epsilon }, δ { $delta }
remedy-open = Nothing was done about it yet.
remedy-needless = No model has learnt from them.
remedy-published = No shared model has learnt from them, but a published proposal may have.
remedy-continued = The work goes on in { $task }, from a model that has not learnt from them.
remedy-retrained = It is trained again without them, in { $task }.
remedy-kept = The models were kept.

## problem.html

to-overview = To the overview
problem-forbidden = This is not allowed
lead-problem-forbidden = Your role does not include this.
problem-stale = Please sign in again
lead-problem-stale = This lets somebody in for a long time. So it needs a sign-in of the last half hour: sign out, and in again.
problem-missing = There is nothing here
lead-problem-missing = The hub knows nothing at this address.
problem-busy = Too many requests
lead-problem-busy = Wait a moment before you try again.
problem-away = Not available at the moment
lead-problem-away = The hub cannot answer now. Whoever runs it finds the reason below.
problem-other = That did not work
lead-problem-other = Nothing was changed.

## council/hand_in.html

lead-hand-in = Its signatures join those that the hub has. The file holds no secret.
hand-it-in = Hand it in
the-file = The file
its-text = Or its text

## council/list.html

lead-council-waiting = <strong>{ $n ->
        [one] One resolution waits
       *[other] { $n } resolutions wait
    } for signatures.</strong>
lead-council-calm = <strong>Nothing waits for the council.</strong>
council-is = { $n } of its { $all } members must sign. Their keys are never at the hub.
resolutions = Resolutions
resolution = Resolution
signatures = Signatures
prepared = Prepared

## council/action.html

open-task = Open the task
open-network = Open the network
discard = Discard …
how-members-sign = How a member signs
own-desk = at their own desk, with their own key
sign-online = With an access to the hub. The command shows what is signed, and asks first:
sign-by-file = Or with a file, which may travel by any way:
save-action = Save the file
hand-in = Hand in a signed file
member = Member
signed = Signed
not-signed = Not signed
fingerprint = Fingerprint
what-is-signed = What is signed
lead-action-waiting = <strong>{ $n ->
        [one] One more member has
       *[other] { $n } more members have
    } to sign.</strong> Until then nothing happens; on { $until } it expires.
lead-action-sending = <strong>Enough members have signed.</strong> The hub is putting it on the shared record.
lead-action-executed = <strong>The council has signed, and it is in force.</strong>
lead-action-refused = <strong>It was signed, but the shared record refused it</strong> ({ $error }). Nothing has changed.
lead-action-expired = <strong>It expired on { $until }.</strong> Nothing has changed.

## council/parts.html

member-in = Add
member-out = Remove
action-admit = Admit { $name }
action-dismiss = Dismiss { $name }
action-name_helper = Let the account { $name } begin rounds
action-create_task = Create the task { $task }
action-pause = Pause { $task }
action-unpause = Let { $task } go on
action-cancel = End { $task } early
action-void_round = Take back the points of { $task }, round { $round }
action-waive = Waive the fine of { $name } for { $task }, round { $round }
action-set_member = { $change }: the council's member { $name }; then { $n } must sign
action-kind-admit = It admits a network
action-kind-dismiss = It dismisses a network
action-kind-name_helper = It says which account begins rounds
action-kind-create_task = It creates a task
action-kind-pause = It pauses a task
action-kind-unpause = It lets a task go on
action-kind-cancel = It ends a task early
action-kind-void_round = It takes a round's points back
action-kind-waive = It waives a fine
action-kind-set_member = It changes the council
action-status-waiting = Waits for signatures
action-status-sending = On its way
action-status-executed = In force
action-status-refused = Failed
action-status-expired = Expired

## models/card.html

lead-model-right = <strong>It gets { $right } of { $n } test records right.</strong>
lead-model-loss = <strong>Its error on { $n } test records is { $loss }; less is better.</strong>
lead-model-unmeasured = <strong>It has not been measured on test records.</strong>
lead-model-withdrawn = It follows from records whose consent was withdrawn.
not-for-care = It is for research, not for care.
compare-before = Compare with the one before
compare-start = Compare with the starting model
model-card = Model card
what-it-does = What it does
made-of = Made of
made-of-is = { $base } and an add-on of { $size } ({ $method })
right-between = { $right }; with 95 % certainty between { $low } and { $high }
rounds-of-task = { $n ->
        [one] 1 final round
       *[other] { $n } final rounds
    } of { $task }; the last ended on { $time }
combined-by = Combined by
known-limits = Known limits
who-added = What each network added
who-added-hint = in the rounds that made it; hospitals and records by each network's own word
gain-sum = Gain, in all
by-stratum = Results by group of records
take-home = Take it home
download-adapter = The add-on, { $size }
download-spec = The task's document
how-to-use = With both files, this asks the model. <code>collegium local export</code> writes it for other programs.
same-copy = Your copy is the same if <code>sha256sum</code> shows:
digest-of-base = Fingerprint of the base model
lineage = Where it comes from
limit-reports_unchecked = What a network says of its data is its own word.
limit-evaluated_by_admin = Results were measured by the consortium's administrator.
limit-no_clinical_validation = No result says how it does in the care of patients.
limit-reports_missing = Some networks' reports cannot be read.
limit-not_evaluated = It was not measured.
limit-no_results_by_stratum = It was not measured for each group of records.

## models/compare.html

starting-model = Starting model
against = { $b } against { $a }
lead-compare-choose = Tick two models in the list, or one to compare it with the model that its task started from.
lead-compare-differs = <strong>{ $name } is better, by { $points } percentage points; that is more than chance.</strong>
lead-compare-alike = <strong>Neither is clearly better.</strong> They differ by { $points } percentage points, and that may be chance.
only-differences = Only what differs
error = Error
test-records = Test records
better-where = Better where, worse where
changed-most = what changed most, first
stratum = Group of records
change = Change
better = Better
worse = Worse
may-be-chance = may be chance
the-same = the same
lead-compare-same_test_set = <strong>The newer one's error differs by { $change }; less is better.</strong> Whether that is more than chance, the hub cannot tell.
lead-compare-different_test_sets = <strong>They were measured on different records,</strong> so their results cannot be compared.
lead-compare-not_evaluated = <strong>At least one of them has not been measured.</strong>

## models/list.html

right-for = { $right } right for { $task }
lead-models-measured = <strong>The newest that were measured: { $list }.</strong>
lead-models = Every final round leaves a model that you can take home.
lead-models-none = There is no model yet. The first final round makes one.
show = Show
all-models = All models
compare-two = Compare what is ticked
model = Model
certain = 95 % certain between
trained-by = Trained by
finished = Finished
compare = Compare
newest = newest
error-is = error { $loss }

## networks/enrolment.html

check-keys = Check its keys
call-it = <strong>Call the network.</strong> Take the number from your contract, not from an e-mail about this request.
hear-it = <strong>Have its operator read out the check number.</strong> <code>collegium node init</code> has printed it there: six groups of five digits. Type what you hear.
group-n = Group { $n }
compare-and-admit = Compare, and prepare the admission
refuse = Refuse …
who-asks = Who asks
asked-on = Asked
link-key = Key of its link to the hub
server-certificate = Certificate of its server
lead-enrolment-pending = <strong>Call the network before it is admitted.</strong> Whoever got hold of the invitation could have sent keys of their own; the call finds that out.
lead-enrolment-approved = <strong>It was approved.</strong> It is a member once the council has signed.
lead-enrolment-refused = <strong>It was refused:</strong> { $reason }
lead-enrolment-ended = <strong>This membership was ended.</strong>

## networks/invitation.html

invitation-for = The invitation for { $name }
lead-invitation = <strong>Save it now: it is shown only once.</strong> Pass it on in a way that nobody else reads. It is good until { $until }.
save-invitation = Save the invitation
invitation-next = The network runs this on its machine. Then it appears on your overview.

## networks/invite.html

lead-invite = You get one file to hand over. It lets one network ask; you and the council still decide.
no-other = no other network
make-invitation = Make the invitation
its-name = Its name
plain-name = Letters from A to Z, digits, spaces, dots and dashes.
roof-hint = Networks under one roof share one seat, and their points. The network that owns the group must first consent, with collegium node group consent.

## networks/list.html

lead-networks = <strong>{ $n ->
        [one] One network is a member
       *[other] { $n } networks are members
    }.</strong>
lead-networks-none = <strong>No network is a member yet.</strong>
lead-networks-ailing = { $n ->
        [one] One needs
       *[other] { $n } need
    } attention.
lead-networks-asking = { $n ->
        [one] One asks
       *[other] { $n } ask
    } to join.
asks-to-join = Asks to join
members = Members
certificate-ends = Certificate ends
ready-of = { $n } of { $all } ready

## networks/network.html

lead-network-dismissed = <strong>It was dismissed.</strong> It keeps its points.
lead-network-member = It is a member since { $time }. Other networks do not see its hospitals.
lead-network-unheard = <strong>It has said nothing about its hospitals yet.</strong> Its software does so when it runs, unless that is turned off.
lead-network-ready = <strong>{ $n ->
        [one] Its hospital is
       *[other] Its { $n } hospitals are
    } ready.</strong>
declare-withdrawal = Report a withdrawn consent
dismiss = Dismiss …
declared-at = as the network declared them, { $time }
unavailable = Cannot work
left-the-house = What left the house
from-own-logs = from the hospitals' own logs
hospital = Hospital
with-noise = { $n } with noise
last-on = last on { $time }
no-bound = no bound
budget-of-year = { $used } of { $most } in a year
no-summary = No hospital has shared a summary yet. Each keeps the full log at home; <code>share_egress_summary</code> in its rules shares a summary.
last-rounds = Its last rounds
tasks-and-points = Tasks and points
in-all = { $points } in all
keys = Keys and certificates
admitted = Admitted
under-one-roof = Under one roof with
how-to-renew = Run this on the network's machine, and start its software again:
account = Account
signing-key = Signing key
group = Group
lead-network-silent = <strong>Nothing was heard from it since { $time }.</strong> What stands below is from then.
lead-network-site = <strong>{ $n } of its { $all } hospitals { $n ->
        [one] needs
       *[other] need
    } attention.</strong>
lead-network-certificate = <strong>A certificate ends on { $time }.</strong> Then its hospitals lose their connection.
cure-not_connected = At the hospital, <code>collegium hospital doctor</code> says why.
cure-server_unreachable = On the network's machine, <code>collegium node doctor</code> says why.
cure-stopped = Only the hospital can start again.
cure-policy_refused = On the network's machine, <code>collegium node status</code> names the rule.
cure-model_missing = At the hospital, <code>collegium hospital fetch-model</code> gets it.
cure-failed = At the hospital, <code>collegium hospital doctor</code> tries the work in small.
cure-certificate_expiring = At the hospital, <code>collegium hospital renew</code> asks for a new one.
egress-update = { $n ->
        [one] 1 model update
       *[other] { $n } model updates
    }
egress-metrics = { $n ->
        [one] 1 set
       *[other] { $n } sets
    } of figures
egress-scores = { $n ->
        [one] 1 set
       *[other] { $n } sets
    } of scores
egress-refusal = { $n ->
        [one] 1 refusal
       *[other] { $n } refusals
    }
egress-failure = { $n ->
        [one] 1 notice
       *[other] { $n } notices
    } of a failure

## networks/parts.html

health-dismissed = Dismissed
ready = Ready
health-member = Member
health-silent = Not heard
health-site = { $n ->
        [one] 1 hospital needs
       *[other] { $n } hospitals need
    } attention
health-certificate = Certificate ends soon

## networks/remedy.html

lead-remedy = No model is erased by this. A task that is still running goes on until the council ends it.
record-it = Record it
what-was-done = What was done
next-task = The new task
next-task-hint = None, if the models are kept.
done-continued = Continued from the last model before
done-retrained = Trained again without the records
done-kept = The models are kept, for the reason below

## networks/withdraw.html

lead-withdraw = The hospital knows which rounds the records went into. The hub then finds the models that follow from them. It learns nothing about the user.
report-it = Report it
withdraw-first = First, at the hospital. This keeps the records out of all further work, and prints the figures for this form:
first-round = First round

## networks/withdrawal.html

lead-withdrawal = <strong>{ $n ->
        [one] One model follows
       *[other] { $n } models follow
    } from the withdrawn records.</strong>
lead-withdrawal-none = <strong>No update that was trained on the withdrawn records was accepted.</strong>
published-proposals = Published proposals
published-proposals-stay = The network's proposals in these rounds may have been trained on the records. Accepted or not, every member can still download them, and any aggregate that was computed from them.
what-follows = What follows from them
last-before = Last model before
only-the-first = None: only what the task began with.
continue-is = Go on from the last model that has not learnt from them.
draft-continued = Draft the sequel
retrain-is = Train again from the beginning. The hospital leaves the records out.
draft-again = Draft it anew
record-is = Then say what was done. The papers of these models will say so.
say-what-was-done = Say what was done

## settings/access.html

lead-access-ending = <strong>Within 30 days, the access of { $names } ends.</strong>
lead-access = <strong>None of these ends within 30 days.</strong> Programs and commands show an access instead of signing in.
new-access = New access
made-by = Made by
ends = Ends
narrowed = only { $n ->
        [one] 1 operation
       *[other] { $n } operations
    }
renew = Renew …
revoke = Revoke …

## settings/account.html

passkeys = Passkeys
passkey-name = A name for it, such as “Laptop”
make-passkey = Make a passkey
sign-in-first = To add a passkey, sign out and in again first.
lead-account-token = You came with a program's access. For a passkey, an administrator adds you under your own name.
lead-account-provider = You sign in with your organisation. It says which role you have.
lead-account-impossible = Browsers make passkeys only for a hub with a name and https. Here you sign in by a link.
lead-account-passkeys = <strong>You sign in with { $n ->
        [one] a passkey
       *[other] one of { $n } passkeys
    }.</strong> A second one, on another device, helps when one is lost.
lead-account-none = <strong>Make a passkey now.</strong> Without one you need a new link next time.

## settings/frame.html

tab-users = People
tab-access = Access for programs
tab-messages = Messages to other systems

## settings/messages.html

lead-messages-failing = <strong>{ $n ->
        [one] One system does
       *[other] { $n } systems do
    } not take its messages.</strong>
lead-messages = <strong>{ $n ->
        [one] One system is
       *[other] { $n } systems are
    } told of what happens.</strong>
lead-messages-none = No other system is told of what happens here.
new-message = Tell another system
of-everything = Everything
delivered = Delivered on { $time }
try = Try it …

## settings/new_access.html

lead-new-access = You get a secret for one program. A member of the council needs an auditor's.
make-it = Make it
lasts = For

## settings/new_message.html

lead-new-message = The hub sends a signed message to this address whenever something happens.
address = Address
of-what = Of what
of-decisions = What needs a decision
of-rounds = Rounds that end

## settings/new_user.html

lead-new-user = You get a link by which they make a passkey. Who comes by your organisation's sign-in service need not be added.
add = Add
user-name = In Latin letters, as it shall stand in the audit log.

## settings/parts.html

operator-of = Operator of { $name }
may-auditor = Auditor: reads everything
may-admin = Administrator: decides for the consortium

## settings/users.html

lead-users = <strong>The hub knows { $n ->
        [one] one user
       *[other] { $n } users
    } by name; { $admins } may decide for the consortium.</strong>
lead-users-none = <strong>The hub knows nobody by name yet.</strong> Add users, so that the audit log says who did what.
add-somebody = Add somebody
signs-in-with = Signs in with
last-here = Last used
the-organisation = The organisation's service
passkey-named = Passkey “{ $name }”
no-passkey = No passkey yet
new-link = New link
remove = Remove …
further = Further ones
groups = Groups of your sign-in service
first-fits = the first that fits gives the role

## settings/secret.html

lead-secret-link = <strong>This link signs in once, within 15 minutes.</strong> Pass it on in a way that nobody else reads.
lead-secret-token = <strong>Copy the secret now: it is shown only once.</strong>
lead-secret-webhook = <strong>Copy the secret now: it is shown only once.</strong> With it, the other system checks that a message is the hub's.

## sign_in/confirm.html

lead-confirm-link = This link signs you in once. Continue only if you expected it.
link-account = Account
link-replaces-session = If you are already signed in with this browser, this account replaces that one.

## sign_in/kept_form.html

session-ended = Your session has ended
lead-kept-form = <strong>What you typed is not lost.</strong> Sign in, come back to this tab, and send it again.
send-again = Send it again

## sign_in/login.html

sign-in = Sign in
lead-sign-in = Hospital networks train a language model together here. Their records stay at home.
by-provider = Sign in with your organisation
passkey-failed = The browser gave no passkey. Try again.
by-passkey = Sign in with a passkey
other-ways = Other ways in
by-link = An administrator can make you a sign-in link. So can this command on the hub's machine:
by-token = The secret of an access (API token)

## sign_in/onward.html

go-on = Go on
lead-signed-in = You are signed in.
lead-to-provider = Going to your organisation's sign-in service.

## tasks/approval.html

means-for-you = What it means for you
your-work = Your work
your-work-is = Up to { $rounds ->
        [one] 1 round
       *[other] { $rounds } rounds
    }, when you are drawn: at most { $training } to train and { $scoring } to score.
your-records = Your records
your-records-are = In a round, each hospital's model reads up to { $n } of its records. Records that are held back serve to score others.
leaves-the-house = What leaves
leaves-is = In a round, one update of { $size } for your whole network, figures about its training, and scores. An update can tell something about the records; each hospital's own rules say whether noise is added.
others = Others
others-approved = { $n ->
        [one] 1 network takes
       *[other] { $n } networks take
    } part so far.
decide = Decide
how-to-leave = To leave the task, run this on your network's machine:
how-to-approve = Your network signs with its own key, which never leaves your machine. Run this there. It asks your hospitals, shows the terms, and signs. Each hospital must approve the task too, with collegium hospital approve. This page notices when it is done.
not-for-you = Not for you? Say why.
decline-hint = The consortium's users read this; other networks do not.
decline = Say no
lead-approval-asked = <strong>Your hospitals would train a model on their records, and score the others' work.</strong> No record leaves them.
lead-approval-approved = <strong>You take part.</strong> Your signature is there.
lead-approval-declined = <strong>You have said no.</strong> You can still approve it later.
lead-approval-over = <strong>This task is over.</strong> There is nothing to decide.

## tasks/fault.html

good-reason = Did it have a good reason?
what-happened = What the hub saw
what-it-says = What it says
before = Before
faults-before = { $n ->
        [one] One earlier fault
       *[other] { $n } earlier faults
    }.
first-fault = It is its first fault.
ruling = Judged
ruling-by = It stands, says { $who }: { $text }
waive = Waive the fine …
uphold = Let it stand …
lead-fault-free = <strong>It costs nothing:</strong> this task has no money in it. The fault stays on record.
lead-fault-unbooked = <strong>Its fine is not booked yet.</strong> After that, the council can waive it.
lead-fault-open = <strong>{ $amount } of its deposit are set aside.</strong> Unless the council waives that, it loses them on { $until }.
lead-fault-waived = <strong>The council has waived the fine of { $amount }.</strong>
lead-fault-lost = <strong>It has lost { $amount } of its deposit.</strong> The time to waive that ended on { $until }.

## tasks/list.html

lead-tasks-none = There is no task yet. A task says what the networks teach a model, and on which terms.
lead-tasks-running = <strong>{ $n ->
        [one] One task is
       *[other] { $n } tasks are
    } running.</strong>
lead-tasks-waiting = { $n ->
        [one] One waits
       *[other] { $n } wait
    } for approvals or for the council.
lead-tasks-over = { $n ->
        [one] One is
       *[other] { $n } are
    } over.
state = State
all = All
task = Task
rounds-column = Rounds done
right-answers = Right answers
approvals = Approvals
n-of = { $n } of { $all }
needed = { $n } needed

## tasks/new.html

lead-draft = Six short steps. Nothing begins before the council has signed and the networks have approved.
lead-draft-no-model = <strong>The hub knows no base model yet.</strong> Somebody who has one offers it with this command, once.
step-model-is = They teach a small add-on to a finished language model. The model itself stays as it is.
starts-from = This task goes on from an earlier model.
name-hint = Small letters, digits and dashes. Everybody sees it.
as-before = As in the earlier task
task_template-is = An add-on of { $size } ({ $method }); records of up to { $tokens } word pieces.
kind-choices = It chooses one of a few answers
kind-chat = It writes its answer
prompt-hint = {"{"}text{"}"} stands for a record's text.
labels-hint = One in each line.
example-hint = Never a real patient's text: all networks read it.
finer = Finer settings
step-training-is = These come with the base model. Change them if you know why.
as-offered = As it comes with the model
step-rounds-is = For every round, lots are drawn for who trains and who scores.
money-hint = Points are paid from a budget, and networks make a deposit.
step-networks-is = Each decides for itself, and can leave at any time. Networks that you do not ask can approve all the same.
step-terms-is = The networks read these terms before they approve. After that nobody can change them.
all-settings = All settings, for a specialist
to-the-council = Send it to the council
next = Next
show-sample = Show what it learns
back = Back
so-far-title = So far
step-model = Model
step-model-asks = What shall the networks build?
step-records = Records
step-records-asks = What do the records look like?
step-training = Training
step-training-asks = How hard shall they train?
step-rounds = Rounds
step-rounds-asks = How many rounds, and who does what?
step-networks = Networks
step-networks-asks = Who is asked?
step-terms = Terms
step-terms-asks = Is this what you mean?
draft-name = Name
draft-purpose = What it is good for, in one sentence
draft-task_template = Base model
draft-start_from = The earlier model
draft-kind = How does the model answer?
draft-system = What the model is told before every record
draft-prompt = The question to the model
draft-labels = Possible answers
draft-example_text = A made-up record
draft-example_completion = Its right answer
draft-steps = Steps in a round
draft-batch_size = Records in a step
draft-learning_rate = Learning rate
draft-rule = Updates are combined by
draft-rounds = Rounds
draft-proposers = Networks that train
draft-voters = Networks that score
draft-min_seats = Networks needed
draft-training_s = Time to train
draft-committing_s = Time to score
draft-revealing_s = Time to unseal
draft-attesting_s = Time to confirm
draft-appeal_s = Time for the council to object
draft-notice_s = Wait of a new network
draft-with_money = With money
draft-asked = Who is asked
draft-fault-missing = this is needed.
draft-fault-invalid = it cannot be like this.
draft-fault-too_small = at least { $limit }.
draft-fault-too_large = at most { $limit }.
draft-fault-unused = this has no use here.
draft-fault-alike = two are alike.
draft-fault-unknown = this is none of those that there are.
draft-fault-taken = another task has it already.
draft-fault-other_layout = it does not fit this base model.
draft-fault-too_few_groups = a round needs more. Ask more networks, or need fewer.
draft-fault-no_treasury = this consortium works without money.

## tasks/parts.html

so-far = { $time } so far
to-come = to come
awaited = Waiting for { $names }; time left: { $time }.
awaited-late = The time is over, and nothing came from { $names }.
right-from = right, from { $before }
right-at-first = right, before training
right = right
not-measured = not measured yet
terms-draw = In each of { $rounds ->
        [one] 1 round
       *[other] { $rounds } rounds
    }, up to { $proposers } networks are drawn to train and up to { $voters } to score. Everybody can check the draw.
terms-seats = A round begins when { $seats } networks take part. Networks under one roof count as one.
terms-start = None begins before { $time }.
terms-notice = A network that joins the consortium later waits: { $time }.
terms-time = There is at most { $training } to train, { $scoring } to score, { $revealing } each to hand in and to unseal, and { $attesting } to confirm.
terms-tolerance = An update is taken in unless the scorers find that it makes the answers clearly worse (a gain below { $limit }).
terms-points = A round that makes a new model has up to 1,000 points: 600 for those who trained, in nearly equal shares for equally good updates, and 400 for those whose scores agree with the others'. Only a refused update costs points.
terms-money = Points are paid from a budget. Each network makes a deposit, and loses 1 % of it for silence, 5 % for scores left sealed, and 20 % for a broken file.
terms-no-money = There is no money in it: nobody pays, is paid or is fined.
terms-council = The council can pause or end the task. After a round it has { $time } to take its points back. A network can leave at any time.
terms-records = Patient records stay in the hospitals. Model updates, figures about the training, scores and signatures leave them.
sample = A made-up record. The model reads all of it, and learns the marked part.
what-it-learns = What it learns
answers = Answers
free-answers = Free text
base-model = Base model
steps-of = { $steps ->
        [one] 1 step
       *[other] { $steps } steps
    } of { $records ->
        [one] 1 record
       *[other] { $records } records
    } in each hospital and round
no-spec = The hub does not have this task's document.
stage-running = Running
stage-waiting = Waiting for approvals
stage-paused = Paused
stage-ending = Ending
stage-cancelled = Ended early
stage-expired = Expired
stage-finished = Finished
phase-requested = Draw
phase-training = Training
phase-opening = Handing in
phase-committing = Scoring
phase-revealing = Unsealing
phase-attesting = Confirming
phase-final = Final
phase-rejected = No better model
phase-aborted = Broken off
now-requested = Lots are being drawn for who trains and who scores.
now-training = The drawn networks train in their hospitals. Each seals one update.
now-opening = The updates are unsealed. Nobody can copy another's now.
now-committing = Networks try each update on records of their own, and seal their scores.
now-revealing = The scores are unsealed.
now-attesting = Each network combines the accepted updates itself, and confirms that it gets the same model.
rule-mean = Plain average
rule-coordinate_median = Median (against outliers)
rule-trimmed_mean = Trimmed average
missed-training = No update from { $name }.
missed-opening = The update of { $name } was not handed in.
missed-committing = No scores from { $name }.
missed-revealing = { $name } did not unseal its scores.
missed-attesting = { $name } did not confirm the result.
why-unknown = The hub does not know why.
why-not_connected = It is not connected to the hub.
why-no_reply = It was asked, and gave no answer.
why-node_failed = Its software failed.
why-inner_failed = The work failed inside the network.
why-too_late = Its hospitals were not done in time.
why-policy_refused = A hospital's own rules do not allow this work.
why-not_approved = It has taken its approval back.
why-chain_unavailable = It cannot read the shared record.
why-hub_unavailable = It could not exchange files with the hub. That may be the hub's fault.
why-wrong_key = It signs with another key than the consortium knows.
why-signer_unavailable = The program that holds its key does not answer.
why-reply_rejected = What it sent breaks a rule.
why-refused = It refused.
fault-silent = { $name } did not turn up
fault-unrevealed = { $name } left its scores sealed
fault-broken = { $name } sent a broken file

## tasks/points.html

lead-round-voided = The council has taken its points back.
points-for-it = Points for it
voided = taken back
points-lost = Each figure is for training and scoring together. Only a refused or broken update loses points.
void = Take the points back …

## tasks/record.html

lead-record = <strong>{ $n ->
        [one] One network takes
       *[other] { $n } networks take
    } part in this task. Their patient records stay in their hospitals.</strong> This is what the hub knows for Article 30 of the GDPR, as of { $time }.
processing = The processing
what-is-done = What is done
what-is-done-is = Hospitals train an add-on ({ $method }) to the language model { $model } on their own machines. The networks' updates are scored and combined.
records-choices = Texts, each with one of these answers: { $labels }.
records-chat = Questions or conversations, each with a written answer.
period = Period
period-over = From { $begin } to { $end }.
period-open = Since { $begin }; it has not ended.
who-takes-part = Who takes part
own-word = hospitals and records by each network's own word
hospitals = Hospitals
records = Records
what = What
count = How many
size = Size
recipients = Who can read it
measures = Technical measures
retention = How long it is kept
retention-unnamed = Files that no round names are removed after { $n ->
        [one] 1 day
       *[other] { $n } days
    }.
to-fill-in = What the controller has to add
hub-cannot-know = the hub cannot know it
transfer-adapter = Model updates
transfer-report = Figures about the training
transfer-vote = Scores
transfer-attestation = Confirmations
recipient-hub = who runs the hub
recipient-token_holders = all networks and all with an access to the hub
recipient-chain_readers = all who can read the shared record
measure-records_stay_in_hospitals = Records are read only in the hospital that holds them.
measure-approval_by_each_network = Each network approves the task with its own key.
measure-council_signs_actions = Networks are admitted, and tasks created, only with the council's signatures.
measure-signed_messages = Everything that a network hands in is signed.
measure-artifacts_checked_by_digest = Every file is checked by its fingerprint.
measure-proposals_scored_by_vote = Other networks score each update before it is taken in.
measure-access_by_role = Access to the hub goes by role.
measure-audit_log_anchored = The audit log is sealed on the shared record.
measure-tls = Connections to the hub are encrypted.
measure-single_sign_on = People sign in by their organisation's service.
retention-named_artifacts_kept = The hub keeps updates, reports and models without a limit.
retention-audit_log_kept = It keeps its audit log without a limit.
retention-chain_not_erasable = Scores, fingerprints and signatures on the shared record cannot be erased.
fill-controllers = Controllers, and how to reach them
fill-data_protection_officer = Data protection officer
fill-purpose = Purpose
fill-legal_basis = Legal basis
fill-data_subjects = Categories of users concerned
fill-personal_data_categories = Categories of personal data
fill-processors = Processors
fill-third_countries = Transfers to third countries
fill-erasure_at_hospitals = When the hospitals erase their records
fill-organisational_measures = Organisational measures

## tasks/round.html

lead-round-final = <strong>It made a new model.</strong>
lead-round-no-better = <strong>The model stays as it was.</strong> Enough updates were accepted, but most voters found the combined model worse than the previous one.
lead-round-mostly-refused = <strong>Most updates were refused, so the model stays as it was.</strong>
lead-round-aborted = <strong>It was broken off, and does not count.</strong> Too few answered or agreed, or the task was paused.
lead-round-open = <strong>It is under way.</strong>
lead-round-updates = { $n } of { $all } updates were taken in.
open-its-model = Open its model
what-each-added = What each update added
bars-legend = right of the line: better answers. Left of the dashes: refused
report = { $sites ->
        [one] 1 hospital
       *[other] { $sites } hospitals
    }, { $records ->
        [one] 1 record
       *[other] { $records } records
    }, by its own word.
report-loss = Its error in training went from { $first } to { $last }.
not-scored = Not scored
being-scored = Being scored
sealed = Sealed
still-training = Still training
nothing-came = Nothing came
loss-rose = Its own report points at the training: the error rose. Ask the network what has changed in its records.
who-was-missing = Who was missing, and why
a-fault = A fault: { $what }.
who-did-what = Who did what, when
began-took = { $time }; { $took } in all
dashed = Dashed: nothing came
who-scored-how = Who scored how
sealed-until = sealed until all were in
scored-by = Scored by
its-own = its own
not-received = Not received
what-travelled = What left the networks
patient-records = Patient records
none = None
updates = Updates
files-of = { $n ->
        [one] 1 file
       *[other] { $n } files
    } of { $size }
scores = Scores
of-networks = of { $n ->
        [one] 1 network
       *[other] { $n } networks
    }
settled = Settled
yes = Yes
not-settled = Not yet: the shared record can still change.
model-before = Model before
model-after = Model after
gas = Gas
lead-round-better = <strong>It made the model better: { $now } right, from { $before }.</strong>
lead-round-worse = <strong>On the test records the model got worse: { $now } right, from { $before }.</strong>
lead-round-same = <strong>The new model gets { $now } right, from { $before }; that may be chance.</strong>
standing-accepted = Taken in
standing-refused = Refused
standing-unscored = Too few scores
standing-broken = Broken
standing-undecided = Undecided
standing-why-refused = <strong>Refused: with it, the model answers clearly worse.</strong> The middle of the others' scores is { $gain }, and { $limit } is the limit.
standing-why-unscored = <strong>Left out: too few networks scored it.</strong> That is no fault of its network.
standing-why-broken = <strong>Left out: most voters found the file unusable.</strong>
standing-why-undecided = <strong>Undecided: the missing votes could have tipped the decision.</strong> That is no fault of its network.

## tasks/task.html

lead-task-learnt = <strong>The model gets { $now } right; before training it got { $before }.</strong>
lead-task-measured = <strong>The model gets { $now } right; after round { $n } it got { $before }.</strong>
lead-task-waiting = <strong>{ $n ->
        [one] One more network has
       *[other] { $n } more networks have
    } to take part before a round can begin.</strong>
lead-task-round = Round { $n } of { $all } is under way: { $phase }.
lead-task-early = It begins by itself on { $time }.
lead-task-deposits = It begins when { $n } networks have made their deposit.
pause = Pause
unpause = Let it go on
end-early = End early …
round-now = Round { $n } now
curve = Right answers after each round
on-records = on { $n ->
        [one] 1 test record
       *[other] { $n } test records
    }
rounds = Rounds
round = Round
result = Result
right-column = Right
took = Took
worth-a-look = Worth a look
taken-in = { $n } of { $all } updates taken in
left-out = The update of { $name } was left out
approved-of = { $n } approved, { $needed } needed
network = Network
its-answer = Its answer
points = Points
deposit = Deposit
approved = Approved
in-notice = It joined later, and still waits for its seat.
declined = Said no
revoked = Has left
not-approved = Has not approved
terms = Terms
number = Number
digest-of-terms = Fingerprint of the terms
digest-of-spec = Fingerprint of the task's document
budget = Budget
paid-in = Paid in
paid-out = Paid out
paid-back = Given back
how-to-pay = Money moves only by its owner's own key:
papers = Papers
record = Record of processing activities
record-for = The report for your data protection officer.
evidence = Evidence, with its proofs
evidence-is = It can be checked without the hub. It holds the whole audit log, with users's names.
like-this = Draft a task like this one
lead-task-running = The next round begins by itself.
lead-task-paused = It is paused after { $n } of { $all } rounds, until the council lets it go on.
lead-task-ending = The council has ended it; its last round is still open.
lead-task-cancelled = The council ended it after { $n } of { $all } rounds.
lead-task-expired = It stood still for too long, and ended after { $n } of { $all } rounds.
lead-task-finished = { $all ->
        [one] Its round is
       *[other] Its { $all } rounds are
    } done.
