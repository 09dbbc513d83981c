### The same in German: the same ids, with the same variables.

## base.html

skip = Zum Inhalt springen
pages = Seiten
live = Aktuell
live-lost = Die Verbindung zur Zentrale ist unterbrochen. Was Sie sehen, kann veraltet sein. Neuer Versuch …
live-ended = Ihre Sitzung ist beendet. Ihre Eingaben sind noch da.
sign-in-elsewhere = In einem neuen Tab anmelden
theme = Zwischen hell und dunkel wechseln
sign-out = Abmelden
copied = Kopiert
place-overview = Überblick
place-own = Ihr Verbund
place-networks = Verbünde
place-tasks = Aufgaben
place-models = Modelle
place-council = Rat
place-ledger = Punktebuch
place-audit = Prüfprotokoll
place-settings = Einstellungen
role-admin = Verwaltung
role-operator = Betrieb
role-auditor = Prüfung
role-coordinator = Rundenkoordinator
role-host = Auf dem Rechner der Zentrale
role-none = Unbekannt
unit-days = { $n ->
        [one] 1 Tag
       *[other] { $n } Tage
    }
unit-hours = { $n } Std.
unit-minutes = { $n } Min.
unit-seconds = { $n } s
list-and = { $first } und { $last }
list-more = { $n } weitere
list-none = niemand

## ui.html

print = Drucken oder als PDF sichern
key-of = Der Schlüssel von { $network }
task-n = Aufgabe { $n }
task-round = { $task }, Runde { $round }
round-n = Runde { $n }
before-training = Vorher
copy = Kopieren
for-machines = Für eine Prüfung per Maschine
refused = Das wurde nicht ausgeführt.
leave = So lassen
older = Ältere
refused-invalid_field = Bitte prüfen Sie das markierte Feld.
refused-name_taken = Diesen Namen hat schon jemand.
refused-wrong_check_number = Die Prüfzahl stimmt nicht. Lassen Sie sie noch einmal vorlesen. Weicht sie weiter ab, sind das nicht die Schlüssel dieses Verbunds.
refused-bad_passkey = Der Passkey wurde nicht angenommen.
refused-bad_signature = Eine Unterschrift in der Datei stammt von keinem Mitglied.
refused-invalid_governance_action = Das ist keine gültige Datei eines Beschlusses.
refused-other_action = Diese Datei gehört zu einem anderen Beschluss.
refused-unauthenticated = Damit sind Sie nicht angemeldet.
refused-not_allowed = Das dürfen Sie nicht.
refused-not_found = Was Sie genannt haben, gibt es nicht.
refused-conflict = Das passt nicht zum jetzigen Stand.
refused-unavailable = Das geht im Moment nicht.
refused-webhook_refused = An diese Adresse können keine Nachrichten gehen.
refused-initial_adapter_is_affected = Diese Aufgabe beginnt mit einem Modell, das aus den widerrufenen Daten gelernt hat.

## ask.html

reason = Warum?
reason-hint = Schreiben Sie nichts über Patientinnen und Patienten.
ask-council = Sie bereiten einen Beschluss vor. Er gilt, sobald die Mitglieder des Rats ihn unterschrieben haben.
ask-dismiss = { $name } ausschließen?
lead-ask-dismiss = Der Verbund verliert sofort den Zugang zur Zentrale, auch während einer Runde, und wird nicht mehr gezogen. Seine Punkte behält er, seine Beiträge bleiben in den Modellen. Gehört ihm seine Gruppe, wird deren noch nicht ausgezahlte Vergütung zurückgehalten.
ask-dismiss-yes = Ausschluss vorbereiten
ask-refuse = { $name } ablehnen?
lead-ask-refuse = Der Verbund bleibt draußen. Mit einer neuen Einladung kann er wieder anfragen.
ask-refuse-yes = Ablehnen
ask-pause = { $name } anhalten?
lead-ask-pause = Eine offene Runde endet ohne Ergebnis, und niemand hat Schuld daran. Das letzte Modell bleibt.
ask-pause-yes = Pause vorbereiten
ask-unpause = { $name } fortsetzen?
lead-ask-unpause = Die nächste Runde beginnt beim letzten Modell.
ask-unpause-yes = Vorbereiten
ask-cancel = { $name } endgültig beenden?
lead-ask-cancel = Eine offene Runde läuft zu Ende. Keine weitere beginnt. Das lässt sich nicht zurücknehmen.
ask-cancel-yes = Ende vorbereiten
ask-void = Die Punkte von Runde { $round } zurücknehmen?
lead-ask-void = Ihr Modell und ihre Verstöße bleiben. Das lässt sich nicht zurücknehmen.
ask-void-yes = Vorbereiten
ask-waive = { $name } die Strafe erlassen?
lead-ask-waive = Der Verbund erhält zurück, was von seiner Kaution einbehalten wurde. Der Verstoß bleibt vermerkt.
ask-waive-yes = Erlass vorbereiten
ask-upheld = Den Verstoß von { $name } bestehen lassen?
lead-ask-upheld = Der Verbund liest Ihre Begründung. Der Verstoß wartet dann auf keine Entscheidung mehr.
ask-upheld-yes = Bestehen lassen
ask-explained = Was hat { $name } gehindert?
lead-ask-explained = Die Verwaltung des Konsortiums liest das vor ihrer Entscheidung. Andere Verbünde lesen es nicht.
ask-explained-yes = Absenden
ask-discard = Diesen Beschluss verwerfen?
lead-ask-discard = Die Zentrale vergisst ihn. Unterschriften, die jemand aufbewahrt hat, gelten bis zu seinem Ablauf.
ask-discard-yes = Verwerfen
ask-check = Das ganze Protokoll neu prüfen?
lead-ask-check = Die Zentrale liest jeden Eintrag noch einmal. Bei einem langen Protokoll dauert das einige Minuten.
ask-check-yes = Prüfen
ask-link = Einen Anmeldelink für { $name } erzeugen?
lead-ask-link = Wer ihn öffnet, kann unter diesem Namen einen Passkey anlegen. Ging ein Passkey verloren, entfernen Sie diesen auch.
ask-link-yes = Link erzeugen
ask-remove-user = { $name } entfernen?
lead-ask-remove-user = Sitzungen und Passkeys der Person enden, ebenso alle Zugänge, Einladungen und Webhooks, die sie angelegt hat. Wer seinen Passkey über einen Link dieser Person bekam, braucht einen neuen Link, außer Ihnen. Entfernen Sie die Person auch bei Ihrem Anmeldedienst, falls Sie einen nutzen.
ask-remove-user-yes = Entfernen
ask-remove-passkey = Diesen Passkey entfernen?
lead-ask-remove-passkey = Niemand kann sich mehr damit anmelden, und andere Sitzungen der Person enden. Zugänge, Passkeys, Einladungen und Webhooks, die damit angelegt wurden, enden ebenfalls.
ask-remove-passkey-yes = Entfernen
ask-rotate = Diesen Zugang erneuern?
lead-ask-rotate = Sie erhalten ein neues Geheimnis. Das alte ist sofort wertlos: Halten Sie die Einstellungen des Programms bereit.
ask-rotate-yes = Erneuern
ask-revoke = Diesen Zugang entziehen?
lead-ask-revoke = Das Programm, das ihn nutzt, ist sofort ausgesperrt. Zugänge, Passkeys, Einladungen und Webhooks, die damit angelegt wurden, enden ebenfalls.
ask-revoke-yes = Entziehen
ask-try = Eine Nachricht zur Probe senden?
lead-ask-try = Sie sagt, dass sie nur eine Probe ist.
ask-try-yes = Senden
ask-remove-webhook = Diesem System nichts mehr melden?
lead-ask-remove-webhook = Nachrichten, die es noch nicht angenommen hat, entfallen.
ask-remove-webhook-yes = Entfernen

## audit.html

lead-audit-empty = An dieser Zentrale ist noch nichts geschehen.
lead-audit-checking = <strong>Die Zentrale prüft das Protokoll:</strong> bisher { $n } von { $all } Einträgen, ohne Befund.
lead-audit-gap = <strong>{ $n ->
        [one] Ein Eintrag ging
       *[other] { $n } Einträge gingen
    } verloren, als eine Sicherung eingespielt wurde; das Protokoll sagt es selbst.</strong> Die übrigen sind unverändert.
lead-audit-whole = <strong>Das Protokoll ist unversehrt: Von { $n } Einträgen, die die Zentrale bis { $time } geprüft hat, wurde keiner geändert, und keiner fehlt.</strong>
sealed-rows = { $n } von { $all } sind im gemeinsamen Register versiegelt.
export-log = Protokoll exportieren
check-again = Neu prüfen …
check-yourself = Selbst prüfen
check-yourself-is = Sie müssen der Zentrale nicht glauben. Exportieren Sie das Protokoll und führen Sie das auf einem beliebigen Rechner aus, mit Ihrem eigenen Weg zum gemeinsamen Register. Die Nachweise einer Aufgabe stehen auf ihrer Seite.
user-or-word = Person oder Wort
role = Rolle
outcome-done = Ausgeführt
from-day = Von (UTC)
to-day = Bis (UTC)
search = Suchen
did-what = Tat was
who = Wer
none-further = Keiner unter diesen Einträgen; ältere sind noch nicht durchsucht.
none-found = Kein Eintrag passt dazu.
lead-audit-changed = <strong>Das Protokoll ist nicht unversehrt: Eintrag { $n } oder ein mit ihm versiegelter wurde geändert.</strong>
lead-audit-missing = <strong>Das Protokoll ist nicht unversehrt: Eintrag { $n } fehlt.</strong>
did-invite_network = Lud einen Verbund ein
did-enrol = Bat um Beitritt
did-approve_enrolment = Nahm einen Beitrittsantrag an
did-refuse_enrolment = Lehnte einen Beitrittsantrag ab
did-end_enrolment = Bereitete einen Ausschluss vor
did-admit_node = Bereitete eine Aufnahme vor
did-create_task = Bereitete eine Aufgabe vor
did-draft_task = Entwarf eine Aufgabe
did-pause_task = Bereitete eine Pause vor
did-unpause_task = Bereitete eine Fortsetzung vor
did-cancel_task = Bereitete das Ende einer Aufgabe vor
did-draft_action = Bereitete einen Beschluss vor
did-submit_action = Reichte einen Beschluss ein
did-sign_action = Unterschrieb einen Beschluss
did-discard_action = Verwarf einen Beschluss
did-approve_task = Stimmte einer Aufgabe zu
did-decline_task = Lehnte eine Aufgabe ab
did-revoke_task = Stieg aus einer Aufgabe aus
did-rotate_signer = Wechselte den Schlüssel eines Verbunds
did-explain_fault = Erklärte einen Verstoß
did-uphold_fault = Ließ einen Verstoß bestehen
did-propose = Nahm ein versiegeltes Update entgegen
did-open_proposal = Entsiegelte ein Update
did-commit = Nahm versiegelte Bewertungen entgegen
did-reveal = Entsiegelte Bewertungen
did-attest = Nahm eine Bestätigung entgegen
did-report_absences = Vermerkte, wer fehlt
did-create_grant = Ließ einen Verbund an die Dateien einer Runde
did-put_artifact = Speicherte eine Datei
did-put_task_template = Bot ein Basismodell an
did-record_evaluation = Trug ein Testergebnis ein
did-report_sites = Meldete seine Kliniken
did-report_egress = Meldete, was eine Klinik verlassen hat
did-publish_policy = Meldete seine Regeln
did-report_withdrawal = Meldete einen Widerruf
did-record_remedy = Hielt fest, was nach einem Widerruf getan wurde
did-sign_in = Meldete sich mit einem Geheimnis an
did-show_sign_in = Öffnete einen Anmeldelink
did-sign_in_by_link = Meldete sich mit einem Link an
did-sign_in_by_passkey = Meldete sich mit einem Passkey an
did-finish_single_sign_on = Meldete sich über die Organisation an
did-sign_in_node = Meldete sich mit dem Schlüssel eines Verbunds an
did-sign_out = Meldete sich ab
did-add_passkey = Legte einen Passkey an
did-remove_passkey = Entfernte einen Passkey
did-create_user = Fügte eine Person hinzu
did-delete_user = Entfernte eine Person
did-create_user_link = Erzeugte einen Anmeldelink für eine Person
did-create_ticket = Erzeugte einen Anmeldelink
did-dashboard_link = Erzeugte einen Anmeldelink auf dem Rechner der Zentrale
did-create_token = Legte einen Zugang an
did-rotate_token = Erneuerte einen Zugang
did-revoke_token = Entzog einen Zugang
did-create_webhook = Fügte ein System für Nachrichten hinzu
did-delete_webhook = Entfernte ein System für Nachrichten
did-verify_audit_log = Ließ das Protokoll prüfen
did-restore = Spielte eine Sicherung ein

## alerts.html

look = Ansehen
alert-chain-never = Sie hat noch nichts gelesen. Prüfen Sie, ob ihr Worker läuft.
alert-action = Ein Beschluss wartet auf den Rat
alert-action-is = { $detail }. { $n ->
        [one] Ein weiteres Mitglied muss
       *[other] { $n } weitere Mitglieder müssen
    } unterschreiben.
alert-action-else = Sonst verfällt er am { $until }.
alert-action-do = Unterschreiben lassen
alert-enrolment = { $subject } möchte beitreten
alert-enrolment-is = Seit { $since }. Seine Schlüssel müssen am Telefon verglichen werden; das dauert zwei Minuten.
alert-enrolment-else = Entscheidet niemand, bleibt der Verbund draußen.
alert-enrolment-do = Prüfen und entscheiden
alert-fine = { $name } hat eine Strafe für Runde { $round }
alert-fine-is = Ein Teil seiner Kaution für { $task } ist einbehalten.
alert-fine-else = Entscheidet niemand, verliert der Verbund ihn am { $until }.
alert-fine-do = Beurteilen
alert-withdrawal = Bei { $name } wurde eine Einwilligung widerrufen
alert-withdrawal-is = Der Verbund hat die Daten für { $task } verwendet.
alert-withdrawal-else = Entscheidet niemand, bleiben die Modelle, wie sie sind, und ihre Unterlagen sagen das.
alert-withdrawal-do = Entscheiden
alert-approvals = { $task } braucht { $n ->
        [one] einen weiteren Verbund
       *[other] { $n } weitere Verbünde
    }
alert-approvals-is = Die Aufgabe wurde am { $since } angelegt.
alert-approvals-else = Stimmt niemand zu, beginnt keine Runde.
alert-approvals-do = Sehen, wer fehlt
alert-paused = { $task } ist angehalten
alert-paused-is = Der Rat hat sie angehalten, mehrere Runden nacheinander wurden abgebrochen, oder eine Runde wurde nicht rechtzeitig ausgelost.
alert-paused-else = Entscheidet niemand, beginnt keine Runde.
alert-paused-do = Entscheiden
alert-approval_requested = An { $task } teilnehmen?
alert-approval_requested-is = Sie sind seit { $since } gefragt.
alert-approval_requested-else = Wenn Sie nicht antworten, müssen Sie nichts tun.
alert-approval_requested-do = Lesen und entscheiden
alert-own_fine = Sie haben eine Strafe für Runde { $round }
alert-own_fine-is = Ein Teil Ihrer Kaution für { $task } ist einbehalten.
alert-own_fine-else = Erlässt der Rat sie nicht, verlieren Sie ihn am { $until }.
alert-own_fine-do = Sagen, was war
alert-own_certificate = Erneuern Sie das Zertifikat Ihres Servers
alert-own_certificate-is = Ihre Kliniken verbinden sich damit.
alert-own_certificate-else = Sonst verlieren sie am { $until } die Verbindung.
alert-own_certificate-do = So geht es
alert-chain = Die Zentrale hört nichts vom gemeinsamen Register
alert-chain-is = Diese Seiten zeigen den Stand vom { $since }. Prüfen Sie, ob der Worker der Zentrale läuft.
alert-endpoint = Ein Weg zum gemeinsamen Register ist gestört
alert-endpoint-is = Die Zentrale meldet: { $detail }
alert-audit = Das Prüfprotokoll ist nicht unversehrt
alert-audit-is = Bei Eintrag { $n } stimmt etwas nicht.
alert-maintenance = Die Zentrale braucht Pflege
alert-maintenance-is = Sie meldet: { $detail }
alert-late = Runde { $round } von { $task } ist überfällig
alert-late-is = Ihre Zeit endete am { $since }, und die Zentrale hat sie nicht weitergeführt. Prüfen Sie, ob ihr Worker läuft.
alert-coordinator = Der Koordinator der Runde { $round } von { $task } ist ausgefallen
alert-coordinator-is = Die Zentrale startet es neu. { $detail }
alert-webhook = Ein anderes System nimmt keine Nachrichten an
alert-webhook-is = Der letzte Versuch: { $detail }
alert-silent = Von { $name } ist nichts zu hören
alert-silent-is = Zuletzt hat sich der Verbund am { $since } gemeldet.
alert-site = { $subject } von { $name } braucht Aufmerksamkeit
alert-site-is = { $detail }, seit { $since }.
alert-certificate = Ein Zertifikat von { $name } läuft ab
alert-certificate-is = Am { $until } verlieren seine Kliniken die Verbindung. Sein Betrieb muss es erneuern.
problem-not_connected = Nicht verbunden
problem-server_unreachable = Der Server des Verbunds antwortet nicht
problem-stopped = Mit dem eigenen Schalter angehalten
problem-policy_refused = Die eigenen Regeln haben die Arbeit abgelehnt
problem-model_missing = Das Basismodell fehlt
problem-failed = Die letzte Arbeit ist gescheitert
problem-certificate_expiring = Das Zertifikat läuft bald ab

## ledger.html

lead-ledger-own = <strong>Ihr Verbund hat { $points } Punkte.</strong>
lead-ledger = <strong>Die meisten Punkte, { $points }, gingen an { $name }.</strong>
lead-ledger-empty = <strong>Noch hat niemand Punkte.</strong> Sie kommen mit der ersten abgeschlossenen Runde.
lead-ledger-fines = { $n ->
        [one] Eine Strafe kann
       *[other] { $n } Strafen können
    } noch erlassen werden.
over-all-tasks = über alle Aufgaben
earned = Verdient
faults = Verstöße
newest-first = neueste zuerst
fine-waived = { $amount } erlassen
fine-open = { $amount } einbehalten
fine-lost = { $amount } verloren
recorded = Was die Zentrale ins gemeinsame Register eingetragen hat
only-refused = Nur Abgewiesenes
about = Betrifft
when = Wann
intent-refused = Abgewiesen
intent-mined = Eingetragen
transaction = Transaktion
block = Block
intent-action = Ein Beschluss des Rats
intent-anchor = Ein Siegel des Prüfprotokolls
intent-request_round = Eine Runde begann
intent-advance = Eine Runde ging weiter
intent-book = Die Strafen einer Runde wurden gebucht
intent-claim = Eine Auszahlung für Punkte
intent-withdraw = Eine Kaution ging zurück
intent-refund = Der Rest eines Budgets ging zurück
intent-approval = Die Zustimmung von { $name }
intent-revocation = { $name } stieg aus einer Aufgabe aus
intent-rotation = Ein neuer Schlüssel von { $name }
intent-proposal = Das versiegelte Update von { $name }
intent-opening = Das Update von { $name }
intent-commit = Die versiegelten Bewertungen von { $name }
intent-reveal = Die Bewertungen von { $name }
intent-attestation = Die Bestätigung von { $name }

## overview.html

lead-decisions = <strong>{ $n ->
        [one] Eine Sache wartet
       *[other] { $n } Dinge warten
    } auf Ihre Entscheidung.</strong>
lead-decisions-of-others = <strong>{ $n ->
        [one] Eine Sache wartet
       *[other] { $n } Dinge warten
    } auf eine Entscheidung.</strong>
lead-training = { $n ->
        [one] Ein Klinikverbund lehrt
       *[other] { $n } Klinikverbünde lehren gemeinsam
    } ein Sprachmodell; ihre Daten bleiben im Haus.
lead-resting = Hier lehren Klinikverbünde gemeinsam ein Sprachmodell; ihre Daten bleiben im Haus. Gerade läuft keine Runde.
lead-no-task = Es gibt noch keine Aufgabe.
lead-no-network = Noch ist kein Verbund beigetreten.
lead-problems = { $n ->
        [one] Eine Sache ist
       *[other] { $n } Dinge sind
    } gestört.
lead-calm = Nichts wartet auf eine Entscheidung, und nichts ist gestört.
invite = Verbund einladen
new-task = Neue Aufgabe
waits-for-you = Wartet auf Sie
waits = Wartet auf eine Entscheidung
ends-first = das Dringendste zuerst
round-of = Runde { $n } von { $all }
rounds-done = { $n } von { $all ->
        [one] 1 Runde
       *[other] { $all } Runden
    } fertig.
open-newest = Neuestes Modell öffnen
degraded = Gestört
recently = Zuletzt
nothing-yet = Noch nichts.
event-enrolment-received = { $network } hat um Beitritt gebeten
event-node-admitted = { $name } wurde aufgenommen
event-node-dismissed = { $name } wurde ausgeschlossen
event-task-created = Eine Aufgabe wurde angelegt
event-task-approved = { $name } hat zugestimmt
event-task-declined = { $name } hat abgelehnt
event-task-revoked = { $name } hat seine Zustimmung zurückgezogen
event-task-paused = Die Aufgabe wurde angehalten
event-task-unpaused = Die Aufgabe geht weiter
event-task-ended = Die Aufgabe ist zu Ende
event-round-drawn = Ausgelost; das Training hat begonnen
event-round-proposed = { $name } hat trainiert
event-round-committed = { $name } hat bewertet
event-round-tallied = { $accepted } von { $all } Updates wurden angenommen
event-round-closed-final = Runde { $round } hat ein neues Modell ergeben
event-round-closed-rejected = Runde { $round } hat kein besseres Modell ergeben
event-round-closed-aborted = Runde { $round } wurde abgebrochen
event-round-voided = Die Punkte von Runde { $round } wurden zurückgenommen
event-fault-recorded = { $name } hat einen Verstoß
event-fault-waived = { $name } wurde die Strafe erlassen
event-withdrawal-declared = Eine Einwilligung wurde widerrufen

## papers.html

privacy-spent = Verbrauchte Privatheit
as-declared = nach Angabe der Kliniken, für die ganze Aufgabe
noise = Rauschen auf Updates
declared-by = Angegeben von
hospitals-of = { $n } von { $all } Kliniken
epsilon-is = ε begrenzt, was alle Updates einer Klinik zusammen über ihre Daten verraten können; kleiner ist sicherer. Bewertungen und genaue Kennzahlen deckt es nicht ab.
remedy-reason = Grund: { $text }
withdrawals = Widerrufene Einwilligungen
withdrawn = Am { $time } wurden Daten widerrufen, die ab { $round } verwendet wurden.
noise-not_reported = Nicht angegeben
noise-no_updates = Kein Update ging hinaus
noise-never = Keines: Es gibt keine Schranke
noise-sometimes = Nur auf einigen: Es gibt keine Schranke
noise-always = Auf allen: ε höchstens { $epsilon }, δ { $delta }
remedy-open = Bisher wurde nichts unternommen.
remedy-needless = Kein Modell hat daraus gelernt.
remedy-published = Kein gemeinsames Modell hat daraus gelernt, ein veröffentlichter Vorschlag aber möglicherweise.
remedy-continued = Die Arbeit geht in { $task } weiter, ab einem Modell, das nicht daraus gelernt hat.
remedy-retrained = In { $task } wird ohne sie neu trainiert.
remedy-kept = Die Modelle wurden behalten.

## problem.html

to-overview = Zum Überblick
problem-forbidden = Das ist nicht erlaubt
lead-problem-forbidden = Ihre Rolle umfasst das nicht.
problem-stale = Bitte melden Sie sich neu an
lead-problem-stale = Das lässt jemanden für lange Zeit herein. Deshalb braucht es eine Anmeldung aus der letzten halben Stunde: Melden Sie sich ab und wieder an.
problem-missing = Hier ist nichts
lead-problem-missing = Unter dieser Adresse kennt die Zentrale nichts.
problem-busy = Zu viele Anfragen
lead-problem-busy = Warten Sie einen Moment, bevor Sie es wieder versuchen.
problem-away = Im Moment nicht verfügbar
lead-problem-away = Die Zentrale kann gerade nicht antworten. Wer sie betreibt, findet unten den Grund.
problem-other = Das hat nicht geklappt
lead-problem-other = Nichts wurde geändert.

## council/hand_in.html

lead-hand-in = Ihre Unterschriften kommen zu denen, die die Zentrale hat. Die Datei enthält kein Geheimnis.
hand-it-in = Einreichen
the-file = Die Datei
its-text = Oder ihr Text

## council/list.html

lead-council-waiting = <strong>{ $n ->
        [one] Ein Beschluss wartet
       *[other] { $n } Beschlüsse warten
    } auf Unterschriften.</strong>
lead-council-calm = <strong>Nichts wartet auf den Rat.</strong>
council-is = { $n } seiner { $all } Mitglieder müssen unterschreiben. Ihre Schlüssel liegen nie bei der Zentrale.
resolutions = Beschlüsse
resolution = Beschluss
signatures = Unterschriften
prepared = Vorbereitet

## council/action.html

open-task = Aufgabe öffnen
open-network = Verbund öffnen
discard = Verwerfen …
how-members-sign = So unterschreibt ein Mitglied
own-desk = am eigenen Platz, mit dem eigenen Schlüssel
sign-online = Mit einem Zugang zur Zentrale. Der Befehl zeigt, was unterschrieben wird, und fragt vorher:
sign-by-file = Oder mit einer Datei, die jeden Weg nehmen darf:
save-action = Datei sichern
hand-in = Unterschriebene Datei einreichen
member = Mitglied
signed = Unterschrieben
not-signed = Nicht unterschrieben
fingerprint = Fingerabdruck
what-is-signed = Was unterschrieben wird
lead-action-waiting = <strong>{ $n ->
        [one] Ein weiteres Mitglied muss
       *[other] { $n } weitere Mitglieder müssen
    } unterschreiben.</strong> Bis dahin geschieht nichts; am { $until } verfällt er.
lead-action-sending = <strong>Genug Mitglieder haben unterschrieben.</strong> Die Zentrale trägt ihn ins gemeinsame Register ein.
lead-action-executed = <strong>Der Rat hat unterschrieben, und er ist in Kraft.</strong>
lead-action-refused = <strong>Er wurde unterschrieben, aber das gemeinsame Register hat ihn abgewiesen</strong> ({ $error }). Nichts hat sich geändert.
lead-action-expired = <strong>Er ist am { $until } verfallen.</strong> Nichts hat sich geändert.

## council/parts.html

member-in = Aufnehmen
member-out = Entfernen
action-admit = { $name } aufnehmen
action-dismiss = { $name } ausschließen
action-name_helper = Das Konto { $name } Runden beginnen lassen
action-create_task = Die Aufgabe { $task } anlegen
action-pause = { $task } anhalten
action-unpause = { $task } fortsetzen
action-cancel = { $task } vorzeitig beenden
action-void_round = Die Punkte von { $task }, Runde { $round }, zurücknehmen
action-waive = { $name } die Strafe für { $task }, Runde { $round }, erlassen
action-set_member = { $change }: das Ratsmitglied { $name }; danach müssen { $n } unterschreiben
action-kind-admit = Er nimmt einen Verbund auf
action-kind-dismiss = Er schließt einen Verbund aus
action-kind-name_helper = Er bestimmt, welches Konto Runden beginnt
action-kind-create_task = Er legt eine Aufgabe an
action-kind-pause = Er hält eine Aufgabe an
action-kind-unpause = Er setzt eine Aufgabe fort
action-kind-cancel = Er beendet eine Aufgabe vorzeitig
action-kind-void_round = Er nimmt die Punkte einer Runde zurück
action-kind-waive = Er erlässt eine Strafe
action-kind-set_member = Er ändert den Rat
action-status-waiting = Wartet auf Unterschriften
action-status-sending = Unterwegs
action-status-executed = In Kraft
action-status-refused = Gescheitert
action-status-expired = Verfallen

## models/card.html

lead-model-right = <strong>Es beantwortet { $right } von { $n } Testdatensätzen richtig.</strong>
lead-model-loss = <strong>Sein Fehler bei { $n } Testdatensätzen ist { $loss }; weniger ist besser.</strong>
lead-model-unmeasured = <strong>Es wurde nicht an Testdaten gemessen.</strong>
lead-model-withdrawn = Es geht auf Daten zurück, deren Einwilligung widerrufen wurde.
not-for-care = Es dient der Forschung, nicht der Versorgung.
compare-before = Mit dem vorigen vergleichen
compare-start = Mit dem Ausgangsmodell vergleichen
model-card = Modellkarte
what-it-does = Was es tut
made-of = Besteht aus
made-of-is = { $base } und einem Zusatz von { $size } ({ $method })
right-between = { $right }; mit 95 % Sicherheit zwischen { $low } und { $high }
rounds-of-task = { $n ->
        [one] 1 abgeschlossene Runde
       *[other] { $n } abgeschlossene Runden
    } von { $task }; die letzte endete am { $time }
combined-by = Vereint durch
known-limits = Bekannte Grenzen
who-added = Was jeder Verbund beigetragen hat
who-added-hint = in den Runden, aus denen es stammt; Kliniken und Datensätze nach eigener Angabe
gain-sum = Gewinn insgesamt
by-stratum = Ergebnisse je Gruppe von Datensätzen
take-home = Mitnehmen
download-adapter = Der Zusatz, { $size }
download-spec = Das Aufgabendokument
how-to-use = Mit beiden Dateien fragen Sie so das Modell. <code>collegium local export</code> schreibt es für andere Programme.
same-copy = Ihre Kopie ist dieselbe, wenn <code>sha256sum</code> das zeigt:
digest-of-base = Fingerabdruck des Basismodells
lineage = Woher es kommt
limit-reports_unchecked = Was ein Verbund über seine Daten sagt, ist seine eigene Angabe.
limit-evaluated_by_admin = Die Ergebnisse hat die Verwaltung des Konsortiums gemessen.
limit-no_clinical_validation = Kein Ergebnis sagt, wie es sich in der Versorgung bewährt.
limit-reports_missing = Die Berichte einiger Verbünde sind nicht lesbar.
limit-not_evaluated = Es wurde nicht gemessen.
limit-no_results_by_stratum = Es wurde nicht je Gruppe von Datensätzen gemessen.

## models/compare.html

starting-model = Ausgangsmodell
against = { $b } gegen { $a }
lead-compare-choose = Haken Sie in der Liste zwei Modelle an, oder eines, um es mit dem Ausgangsmodell seiner Aufgabe zu vergleichen.
lead-compare-differs = <strong>{ $name } ist besser, um { $points } Prozentpunkte; das ist mehr als Zufall.</strong>
lead-compare-alike = <strong>Keines ist eindeutig besser.</strong> Sie unterscheiden sich um { $points } Prozentpunkte, und das kann Zufall sein.
only-differences = Nur was sich unterscheidet
error = Fehler
test-records = Testdatensätze
better-where = Wo besser, wo schlechter
changed-most = die größte Änderung zuerst
stratum = Gruppe von Datensätzen
change = Änderung
better = Besser
worse = Schlechter
may-be-chance = kann Zufall sein
the-same = gleich
lead-compare-same_test_set = <strong>Der Fehler des neueren weicht um { $change } ab; weniger ist besser.</strong> Ob das mehr als Zufall ist, kann die Zentrale nicht sagen.
lead-compare-different_test_sets = <strong>Sie wurden an verschiedenen Daten gemessen;</strong> ihre Ergebnisse sind nicht vergleichbar.
lead-compare-not_evaluated = <strong>Mindestens eines wurde nicht gemessen.</strong>

## models/list.html

right-for = { $right } richtig bei { $task }
lead-models-measured = <strong>Die neuesten gemessenen: { $list }.</strong>
lead-models = Jede abgeschlossene Runde hinterlässt ein Modell, das Sie mitnehmen können.
lead-models-none = Es gibt noch kein Modell. Die erste abgeschlossene Runde ergibt eines.
show = Anzeigen
all-models = Alle Modelle
compare-two = Angehakte vergleichen
model = Modell
certain = Zu 95 % sicher zwischen
trained-by = Trainiert von
finished = Fertig
compare = Vergleichen
newest = neuestes
error-is = Fehler { $loss }

## networks/enrolment.html

check-keys = Seine Schlüssel prüfen
call-it = <strong>Rufen Sie den Verbund an.</strong> Nehmen Sie die Nummer aus Ihrem Vertrag, nicht aus einer E-Mail zu dieser Anfrage.
hear-it = <strong>Lassen Sie sich die Prüfzahl vorlesen.</strong> <code>collegium node init</code> hat sie dort ausgegeben: sechs Gruppen zu fünf Ziffern. Tippen Sie, was Sie hören.
group-n = Gruppe { $n }
compare-and-admit = Vergleichen und Aufnahme vorbereiten
refuse = Ablehnen …
who-asks = Wer anfragt
asked-on = Angefragt
link-key = Schlüssel seiner Verbindung zur Zentrale
server-certificate = Zertifikat seines Servers
lead-enrolment-pending = <strong>Rufen Sie den Verbund an, bevor er aufgenommen wird.</strong> Wer an die Einladung kam, könnte eigene Schlüssel geschickt haben; der Anruf deckt das auf.
lead-enrolment-approved = <strong>Der Antrag wurde angenommen.</strong> Mitglied ist der Verbund, sobald der Rat unterschrieben hat.
lead-enrolment-refused = <strong>Der Antrag wurde abgelehnt:</strong> { $reason }
lead-enrolment-ended = <strong>Diese Mitgliedschaft wurde beendet.</strong>

## networks/invitation.html

invitation-for = Die Einladung für { $name }
lead-invitation = <strong>Sichern Sie sie jetzt: Sie wird nur einmal gezeigt.</strong> Geben Sie sie so weiter, dass niemand mitliest. Sie gilt bis { $until }.
save-invitation = Einladung sichern
invitation-next = Der Verbund führt das auf seinem Rechner aus. Dann erscheint er in Ihrem Überblick.

## networks/invite.html

lead-invite = Sie erhalten eine Datei zum Weitergeben. Damit kann ein Verbund anfragen; Sie und der Rat entscheiden danach.
no-other = keinem anderen Verbund
make-invitation = Einladung erzeugen
its-name = Sein Name
plain-name = Buchstaben von A bis Z, Ziffern, Leerzeichen, Punkte und Bindestriche.
roof-hint = Verbünde unter einem Dach teilen sich einen Platz und ihre Punkte. Der Verbund, dem die Gruppe gehört, muss zuerst mit collegium node group consent zustimmen.

## networks/list.html

lead-networks = <strong>{ $n ->
        [one] Ein Verbund ist Mitglied
       *[other] { $n } Verbünde sind Mitglied
    }.</strong>
lead-networks-none = <strong>Noch ist kein Verbund Mitglied.</strong>
lead-networks-ailing = { $n ->
        [one] Einer braucht
       *[other] { $n } brauchen
    } Aufmerksamkeit.
lead-networks-asking = { $n ->
        [one] Einer möchte
       *[other] { $n } möchten
    } beitreten.
asks-to-join = Möchte beitreten
members = Mitglieder
certificate-ends = Zertifikat endet
ready-of = { $n } von { $all } bereit

## networks/network.html

lead-network-dismissed = <strong>Der Verbund wurde ausgeschlossen.</strong> Seine Punkte behält er.
lead-network-member = Der Verbund ist seit { $time } Mitglied. Andere Verbünde sehen seine Kliniken nicht.
lead-network-unheard = <strong>Der Verbund hat noch nichts über seine Kliniken gemeldet.</strong> Seine Software tut das, sobald sie läuft, wenn es nicht abgeschaltet ist.
lead-network-ready = <strong>{ $n ->
        [one] Seine Klinik ist
       *[other] Seine { $n } Kliniken sind
    } bereit.</strong>
declare-withdrawal = Einen Widerruf melden
dismiss = Ausschließen …
declared-at = nach Angabe des Verbunds, { $time }
unavailable = Kann nicht arbeiten
left-the-house = Was das Haus verlassen hat
from-own-logs = aus den eigenen Protokollen der Kliniken
hospital = Klinik
with-noise = { $n } mit Rauschen
last-on = zuletzt am { $time }
no-bound = keine Schranke
budget-of-year = { $used } von { $most } im Jahr
no-summary = Noch hat keine Klinik eine Zusammenfassung geteilt. Jede führt das volle Protokoll im Haus; <code>share_egress_summary</code> in ihren Regeln teilt eine Zusammenfassung.
last-rounds = Seine letzten Runden
tasks-and-points = Aufgaben und Punkte
in-all = insgesamt { $points }
keys = Schlüssel und Zertifikate
admitted = Aufgenommen
under-one-roof = Unter einem Dach mit
how-to-renew = Führen Sie das auf dem Rechner des Verbunds aus und starten Sie seine Software neu:
account = Konto
signing-key = Schlüssel zum Unterschreiben
group = Gruppe
lead-network-silent = <strong>Seit { $time } war nichts von ihm zu hören.</strong> Was unten steht, ist von damals.
lead-network-site = <strong>{ $n } seiner { $all } Kliniken { $n ->
        [one] braucht
       *[other] brauchen
    } Aufmerksamkeit.</strong>
lead-network-certificate = <strong>Ein Zertifikat endet am { $time }.</strong> Dann verlieren seine Kliniken die Verbindung.
cure-not_connected = In der Klinik sagt <code>collegium hospital doctor</code>, warum.
cure-server_unreachable = Auf dem Rechner des Verbunds sagt <code>collegium node doctor</code>, warum.
cure-stopped = Nur die Klinik kann wieder starten.
cure-policy_refused = Auf dem Rechner des Verbunds nennt <code>collegium node status</code> die Regel.
cure-model_missing = In der Klinik holt <code>collegium hospital fetch-model</code> es.
cure-failed = In der Klinik erprobt <code>collegium hospital doctor</code> die Arbeit im Kleinen.
cure-certificate_expiring = In der Klinik beantragt <code>collegium hospital renew</code> ein neues.
egress-update = { $n ->
        [one] 1 Modell-Update
       *[other] { $n } Modell-Updates
    }
egress-metrics = { $n ->
        [one] 1 Satz
       *[other] { $n } Sätze
    } Kennzahlen
egress-scores = { $n ->
        [one] 1 Satz
       *[other] { $n } Sätze
    } Bewertungen
egress-refusal = { $n ->
        [one] 1 Ablehnung
       *[other] { $n } Ablehnungen
    }
egress-failure = { $n ->
        [one] 1 Fehlermeldung
       *[other] { $n } Fehlermeldungen
    }

## networks/parts.html

health-dismissed = Ausgeschlossen
ready = Bereit
health-member = Mitglied
health-silent = Nicht zu hören
health-site = { $n ->
        [one] 1 Klinik braucht
       *[other] { $n } Kliniken brauchen
    } Aufmerksamkeit
health-certificate = Zertifikat läuft bald ab

## networks/remedy.html

lead-remedy = Dadurch wird kein Modell gelöscht. Eine laufende Aufgabe geht weiter, bis der Rat sie beendet.
record-it = Festhalten
what-was-done = Was getan wurde
next-task = Die neue Aufgabe
next-task-hint = Keine, wenn die Modelle behalten werden.
done-continued = Beim letzten Modell davor fortgesetzt
done-retrained = Ohne die Daten neu trainiert
done-kept = Die Modelle bleiben, aus dem Grund unten

## networks/withdraw.html

lead-withdraw = Die Klinik weiß, in welche Runden die Daten eingingen. Die Zentrale findet dann die Modelle, die darauf zurückgehen. Über die Person erfährt sie nichts.
report-it = Melden
withdraw-first = Zuerst in der Klinik. Das hält die Daten aus jeder weiteren Arbeit heraus und gibt die Zahlen für dieses Formular aus:
first-round = Erste Runde

## networks/withdrawal.html

lead-withdrawal = <strong>{ $n ->
        [one] Ein Modell geht
       *[other] { $n } Modelle gehen
    } auf die widerrufenen Daten zurück.</strong>
lead-withdrawal-none = <strong>Kein Update, das mit den widerrufenen Daten trainiert wurde, wurde angenommen.</strong>
published-proposals = Veröffentlichte Vorschläge
published-proposals-stay = Die Vorschläge des Verbunds in diesen Runden wurden möglicherweise mit den Daten trainiert. Ob angenommen oder nicht: Jedes Mitglied kann sie weiter herunterladen, ebenso jedes daraus berechnete Aggregat.
what-follows = Was darauf zurückgeht
last-before = Letztes Modell davor
only-the-first = Keines: nur das, womit die Aufgabe begann.
continue-is = Beim letzten Modell weitermachen, das nicht daraus gelernt hat.
draft-continued = Fortsetzung entwerfen
retrain-is = Von vorn trainieren. Die Klinik lässt die Daten weg.
draft-again = Neu entwerfen
record-is = Halten Sie dann fest, was getan wurde. Die Unterlagen dieser Modelle werden es sagen.
say-what-was-done = Festhalten, was getan wurde

## settings/access.html

lead-access-ending = <strong>Innerhalb von 30 Tagen endet der Zugang von { $names }.</strong>
lead-access = <strong>Keiner davon endet innerhalb von 30 Tagen.</strong> Programme und Befehle zeigen einen Zugang, statt sich anzumelden.
new-access = Neuer Zugang
made-by = Angelegt von
ends = Endet
narrowed = nur { $n ->
        [one] 1 Vorgang
       *[other] { $n } Vorgänge
    }
renew = Erneuern …
revoke = Entziehen …

## settings/account.html

passkeys = Passkeys
passkey-name = Ein Name dafür, etwa „Laptop“
make-passkey = Passkey anlegen
sign-in-first = Um einen Passkey anzulegen, melden Sie sich zuerst ab und wieder an.
lead-account-token = Sie sind mit dem Zugang eines Programms hier. Für einen Passkey fügt die Verwaltung Sie unter Ihrem eigenen Namen hinzu.
lead-account-provider = Sie melden sich über Ihre Organisation an. Sie bestimmt Ihre Rolle.
lead-account-impossible = Browser legen Passkeys nur für eine Zentrale mit Namen und https an. Hier melden Sie sich per Link an.
lead-account-passkeys = <strong>Sie melden sich mit { $n ->
        [one] einem Passkey
       *[other] einem von { $n } Passkeys
    } an.</strong> Ein zweiter auf einem anderen Gerät hilft, wenn einer verloren geht.
lead-account-none = <strong>Legen Sie jetzt einen Passkey an.</strong> Ohne ihn brauchen Sie beim nächsten Mal einen neuen Link.

## settings/frame.html

tab-users = Personen
tab-access = Zugänge für Programme
tab-messages = Nachrichten an andere Systeme

## settings/messages.html

lead-messages-failing = <strong>{ $n ->
        [one] Ein System nimmt seine
       *[other] { $n } Systeme nehmen ihre
    } Nachrichten nicht an.</strong>
lead-messages = <strong>{ $n ->
        [one] Ein System erfährt
       *[other] { $n } Systeme erfahren
    }, was geschieht.</strong>
lead-messages-none = Kein anderes System erfährt, was hier geschieht.
new-message = Ein weiteres System benachrichtigen
of-everything = Alles
delivered = Zugestellt am { $time }
try = Ausprobieren …

## settings/new_access.html

lead-new-access = Sie erhalten ein Geheimnis für ein Programm. Ein Mitglied des Rats braucht eines mit der Rolle Prüfung.
make-it = Anlegen
lasts = Für

## settings/new_message.html

lead-new-message = Die Zentrale sendet eine unterschriebene Nachricht an diese Adresse, wann immer etwas geschieht.
address = Adresse
of-what = Worüber
of-decisions = Was eine Entscheidung braucht
of-rounds = Runden, die enden

## settings/new_user.html

lead-new-user = Sie erhalten einen Link, mit dem die Person einen Passkey anlegt. Wer über den Anmeldedienst Ihrer Organisation kommt, muss nicht hinzugefügt werden.
add = Hinzufügen
user-name = In lateinischen Buchstaben, so wie er im Prüfprotokoll stehen soll.

## settings/parts.html

operator-of = Betrieb von { $name }
may-auditor = Prüfung: liest alles
may-admin = Verwaltung: entscheidet für das Konsortium

## settings/users.html

lead-users = <strong>Die Zentrale kennt { $n ->
        [one] eine Person
       *[other] { $n } Personen
    } mit Namen; { $admins } davon { $admins ->
        [one] darf
       *[other] dürfen
    } für das Konsortium entscheiden.</strong>
lead-users-none = <strong>Die Zentrale kennt noch niemanden mit Namen.</strong> Fügen Sie Personen hinzu, damit das Prüfprotokoll sagt, wer was tat.
add-somebody = Jemanden hinzufügen
signs-in-with = Meldet sich an mit
last-here = Zuletzt benutzt
the-organisation = Dem Dienst der Organisation
passkey-named = Passkey „{ $name }“
no-passkey = Noch kein Passkey
new-link = Neuer Link
remove = Entfernen …
further = Weitere
groups = Gruppen Ihres Anmeldedienstes
first-fits = die erste passende gibt die Rolle

## settings/secret.html

lead-secret-link = <strong>Dieser Link meldet einmal an, innerhalb von 15 Minuten.</strong> Geben Sie ihn so weiter, dass niemand mitliest.
lead-secret-token = <strong>Kopieren Sie das Geheimnis jetzt: Es wird nur einmal gezeigt.</strong>
lead-secret-webhook = <strong>Kopieren Sie das Geheimnis jetzt: Es wird nur einmal gezeigt.</strong> Damit prüft das andere System, dass eine Nachricht von der Zentrale kommt.

## sign_in/confirm.html

lead-confirm-link = Dieser Link meldet Sie einmal an. Fahren Sie nur fort, wenn Sie ihn erwartet haben.
link-account = Konto
link-replaces-session = Sind Sie in diesem Browser schon angemeldet, ersetzt dieses Konto das bisherige.

## sign_in/kept_form.html

session-ended = Ihre Sitzung ist beendet
lead-kept-form = <strong>Ihre Eingaben sind nicht verloren.</strong> Melden Sie sich an, kehren Sie zu diesem Tab zurück und senden Sie sie noch einmal.
send-again = Noch einmal senden

## sign_in/login.html

sign-in = Anmelden
lead-sign-in = Klinikverbünde trainieren hier gemeinsam ein Sprachmodell. Ihre Daten bleiben im Haus.
by-provider = Über Ihre Organisation anmelden
passkey-failed = Der Browser hat keinen Passkey geliefert. Versuchen Sie es noch einmal.
by-passkey = Mit einem Passkey anmelden
other-ways = Andere Wege
by-link = Die Verwaltung kann Ihnen einen Anmeldelink erzeugen. Das geht auch mit diesem Befehl auf dem Rechner der Zentrale:
by-token = Das Geheimnis eines Zugangs (API-Token)

## sign_in/onward.html

go-on = Weiter
lead-signed-in = Sie sind angemeldet.
lead-to-provider = Weiter zum Anmeldedienst Ihrer Organisation.

## tasks/approval.html

means-for-you = Was das für Sie bedeutet
your-work = Ihre Arbeit
your-work-is = Bis zu { $rounds ->
        [one] 1 Runde
       *[other] { $rounds } Runden
    }, wenn Sie gezogen werden: höchstens { $training } zum Trainieren und { $scoring } zum Bewerten.
your-records = Ihre Daten
your-records-are = In einer Runde liest das Modell jeder Klinik bis zu { $n } ihrer Datensätze. Zurückgehaltene Datensätze dienen zum Bewerten der anderen.
leaves-the-house = Was hinausgeht
leaves-is = In einer Runde ein Update von { $size } für Ihren ganzen Verbund, Kennzahlen zu seinem Training und Bewertungen. Ein Update kann etwas über die Daten verraten; ob Rauschen hinzukommt, bestimmen die Regeln jeder Klinik.
others = Andere
others-approved = Bisher { $n ->
        [one] nimmt 1 Verbund
       *[other] nehmen { $n } Verbünde
    } teil.
decide = Entscheiden
how-to-leave = Um auszusteigen, führen Sie das auf dem Rechner Ihres Verbunds aus:
how-to-approve = Ihr Verbund unterschreibt mit seinem eigenen Schlüssel, der Ihren Rechner nie verlässt. Führen Sie das dort aus. Es fragt Ihre Kliniken, zeigt die Bedingungen und unterschreibt. Auch jede Klinik muss der Aufgabe zustimmen, mit collegium hospital approve. Diese Seite merkt, wenn es geschehen ist.
not-for-you = Nichts für Sie? Sagen Sie, warum.
decline-hint = Das lesen die Leute des Konsortiums, nicht die anderen Verbünde.
decline = Ablehnen
lead-approval-asked = <strong>Ihre Kliniken würden ein Modell mit ihren Daten trainieren und die Arbeit der anderen bewerten.</strong> Kein Datensatz verlässt sie.
lead-approval-approved = <strong>Sie nehmen teil.</strong> Ihre Unterschrift liegt vor.
lead-approval-declined = <strong>Sie haben abgelehnt.</strong> Sie können später noch zustimmen.
lead-approval-over = <strong>Diese Aufgabe ist zu Ende.</strong> Es gibt nichts zu entscheiden.

## tasks/fault.html

good-reason = Gab es einen guten Grund?
what-happened = Was die Zentrale sah
what-it-says = Was der Verbund sagt
before = Davor
faults-before = { $n ->
        [one] Ein früherer Verstoß
       *[other] { $n } frühere Verstöße
    }.
first-fault = Es ist sein erster Verstoß.
ruling = Beurteilt
ruling-by = Er bleibt bestehen, sagt { $who }: { $text }
waive = Die Strafe erlassen …
uphold = Bestehen lassen …
lead-fault-free = <strong>Das kostet nichts:</strong> In dieser Aufgabe fließt kein Geld. Der Verstoß bleibt vermerkt.
lead-fault-unbooked = <strong>Die Strafe ist noch nicht gebucht.</strong> Danach kann der Rat sie erlassen.
lead-fault-open = <strong>{ $amount } seiner Kaution sind einbehalten.</strong> Erlässt der Rat das nicht, verliert der Verbund sie am { $until }.
lead-fault-waived = <strong>Der Rat hat die Strafe von { $amount } erlassen.</strong>
lead-fault-lost = <strong>Der Verbund hat { $amount } seiner Kaution verloren.</strong> Die Frist für einen Erlass endete am { $until }.

## tasks/list.html

lead-tasks-none = Es gibt noch keine Aufgabe. Eine Aufgabe sagt, was die Verbünde einem Modell beibringen, und zu welchen Bedingungen.
lead-tasks-running = <strong>{ $n ->
        [one] Eine Aufgabe läuft
       *[other] { $n } Aufgaben laufen
    }.</strong>
lead-tasks-waiting = { $n ->
        [one] Eine wartet
       *[other] { $n } warten
    } auf Zustimmung oder auf den Rat.
lead-tasks-over = { $n ->
        [one] Eine ist
       *[other] { $n } sind
    } zu Ende.
state = Stand
all = Alle
task = Aufgabe
rounds-column = Runden fertig
right-answers = Richtige Antworten
approvals = Zustimmungen
n-of = { $n } von { $all }
needed = { $n } nötig

## tasks/new.html

lead-draft = Sechs kurze Schritte. Nichts beginnt, bevor der Rat unterschrieben hat und die Verbünde zugestimmt haben.
lead-draft-no-model = <strong>Die Zentrale kennt noch kein Basismodell.</strong> Wer eines hat, bietet es einmalig mit diesem Befehl an.
step-model-is = Sie lehren einen kleinen Zusatz zu einem fertigen Sprachmodell. Das Modell selbst bleibt, wie es ist.
starts-from = Diese Aufgabe setzt bei einem früheren Modell an.
name-hint = Kleinbuchstaben, Ziffern und Bindestriche. Alle sehen ihn.
as-before = Wie in der früheren Aufgabe
task_template-is = Ein Zusatz von { $size } ({ $method }); Datensätze mit bis zu { $tokens } Wortteilen.
kind-choices = Es wählt eine von wenigen Antworten
kind-chat = Es schreibt seine Antwort
prompt-hint = {"{"}text{"}"} steht für den Text eines Datensatzes.
labels-hint = Eine pro Zeile.
example-hint = Niemals ein echter Patiententext: Alle Verbünde lesen ihn.
finer = Feinere Einstellungen
step-training-is = Diese Werte kommen mit dem Basismodell. Ändern Sie sie, wenn Sie wissen, warum.
as-offered = Wie beim Modell angegeben
step-rounds-is = Für jede Runde wird ausgelost, wer trainiert und wer bewertet.
money-hint = Punkte werden aus einem Budget bezahlt, und Verbünde hinterlegen eine Kaution.
step-networks-is = Jeder entscheidet selbst und kann jederzeit aussteigen. Auch Verbünde, die Sie nicht fragen, können zustimmen.
step-terms-is = Die Verbünde lesen diese Bedingungen, bevor sie zustimmen. Danach kann niemand sie ändern.
all-settings = Alle Einstellungen, für Fachleute
to-the-council = An den Rat geben
next = Weiter
show-sample = Zeigen, was es lernt
back = Zurück
so-far-title = Bisher
step-model = Modell
step-model-asks = Was sollen die Verbünde bauen?
step-records = Daten
step-records-asks = Wie sehen die Datensätze aus?
step-training = Training
step-training-asks = Wie stark sollen sie trainieren?
step-rounds = Runden
step-rounds-asks = Wie viele Runden, und wer tut was?
step-networks = Verbünde
step-networks-asks = Wer wird gefragt?
step-terms = Bedingungen
step-terms-asks = Ist es so gemeint?
draft-name = Name
draft-purpose = Wozu es gut ist, in einem Satz
draft-task_template = Basismodell
draft-start_from = Das frühere Modell
draft-kind = Wie antwortet das Modell?
draft-system = Was dem Modell vor jedem Datensatz gesagt wird
draft-prompt = Die Frage an das Modell
draft-labels = Mögliche Antworten
draft-example_text = Ein erfundener Datensatz
draft-example_completion = Seine richtige Antwort
draft-steps = Schritte pro Runde
draft-batch_size = Datensätze pro Schritt
draft-learning_rate = Lernrate
draft-rule = Updates werden vereint durch
draft-rounds = Runden
draft-proposers = Verbünde, die trainieren
draft-voters = Verbünde, die bewerten
draft-min_seats = Nötige Verbünde
draft-training_s = Zeit zum Trainieren
draft-committing_s = Zeit zum Bewerten
draft-revealing_s = Zeit zum Entsiegeln
draft-attesting_s = Zeit zum Bestätigen
draft-appeal_s = Einspruchsfrist des Rats
draft-notice_s = Wartezeit neuer Verbünde
draft-with_money = Mit Geld
draft-asked = Wer gefragt wird
draft-fault-missing = Das wird gebraucht.
draft-fault-invalid = So geht es nicht.
draft-fault-too_small = Mindestens { $limit }.
draft-fault-too_large = Höchstens { $limit }.
draft-fault-unused = Das hat hier keine Verwendung.
draft-fault-alike = Zwei sind gleich.
draft-fault-unknown = Das ist keines der vorhandenen.
draft-fault-taken = Eine andere Aufgabe hat das schon.
draft-fault-other_layout = Das passt nicht zu diesem Basismodell.
draft-fault-too_few_groups = Eine Runde braucht mehr. Fragen Sie mehr Verbünde oder verlangen Sie weniger.
draft-fault-no_treasury = Dieses Konsortium arbeitet ohne Geld.

## tasks/parts.html

so-far = bisher { $time }
to-come = folgt
awaited = Es fehlt noch: { $names }. Verbleibende Zeit: { $time }
awaited-late = Die Zeit ist um, und von { $names } kam nichts.
right-from = richtig, vorher { $before }
right-at-first = richtig, vor dem Training
right = richtig
not-measured = noch nicht gemessen
terms-draw = In { $rounds ->
        [one] 1 Runde
       *[other] jeder von { $rounds } Runden
    } werden bis zu { $proposers } Verbünde zum Trainieren und bis zu { $voters } zum Bewerten ausgelost. Alle können die Auslosung prüfen.
terms-seats = Eine Runde beginnt, wenn { $seats } Verbünde teilnehmen. Verbünde unter einem Dach zählen als einer.
terms-start = Keine beginnt vor dem { $time }.
terms-notice = Wartezeit für Verbünde, die später beitreten: { $time }
terms-time = Es gibt höchstens { $training } zum Trainieren, { $scoring } zum Bewerten, je { $revealing } zum Abgeben und Entsiegeln und { $attesting } zum Bestätigen.
terms-tolerance = Ein Update wird angenommen, außer die Bewertenden finden, dass es die Antworten deutlich verschlechtert (ein Gewinn unter { $limit }).
terms-points = Eine Runde, die ein neues Modell ergibt, hat bis zu 1.000 Punkte: 600 für die Trainierenden, zu fast gleichen Teilen bei gleich guten Updates, und 400 für die, deren Bewertungen mit denen der anderen übereinstimmen. Nur ein abgelehntes Update kostet Punkte.
terms-money = Punkte werden aus einem Budget bezahlt. Jeder Verbund hinterlegt eine Kaution und verliert davon 1 % für Schweigen, 5 % für nicht entsiegelte Bewertungen und 20 % für eine defekte Datei.
terms-no-money = Es fließt kein Geld: Niemand zahlt, wird bezahlt oder bestraft.
terms-council = Der Rat kann die Aufgabe anhalten oder beenden. Nach einer Runde hat er { $time } Zeit, ihre Punkte zurückzunehmen. Ein Verbund kann jederzeit aussteigen.
terms-records = Patientendaten bleiben in den Kliniken. Modell-Updates, Kennzahlen zum Training, Bewertungen und Unterschriften verlassen sie.
sample = Ein erfundener Datensatz. Das Modell liest alles und lernt den markierten Teil.
what-it-learns = Was es lernt
answers = Antworten
free-answers = Freier Text
base-model = Basismodell
steps-of = { $steps ->
        [one] 1 Schritt
       *[other] { $steps } Schritte
    } mit je { $records ->
        [one] 1 Datensatz
       *[other] { $records } Datensätzen
    } pro Klinik und Runde
no-spec = Die Zentrale hat das Dokument dieser Aufgabe nicht.
stage-running = Läuft
stage-waiting = Wartet auf Zustimmung
stage-paused = Angehalten
stage-ending = Endet
stage-cancelled = Vorzeitig beendet
stage-expired = Verfallen
stage-finished = Fertig
phase-requested = Auslosung
phase-training = Training
phase-opening = Abgabe
phase-committing = Bewertung
phase-revealing = Entsiegelung
phase-attesting = Bestätigung
phase-final = Abgeschlossen
phase-rejected = Kein besseres Modell
phase-aborted = Abgebrochen
now-requested = Es wird ausgelost, wer trainiert und wer bewertet.
now-training = Die gezogenen Verbünde trainieren in ihren Kliniken. Jeder versiegelt ein Update.
now-opening = Die Updates werden entsiegelt. Abschreiben geht jetzt nicht mehr.
now-committing = Die Verbünde erproben jedes Update an eigenen Daten und versiegeln ihre Bewertungen.
now-revealing = Die Bewertungen werden entsiegelt.
now-attesting = Jeder Verbund führt die angenommenen Updates selbst zusammen und bestätigt, dass er dasselbe Modell erhält.
rule-mean = Einfacher Mittelwert
rule-coordinate_median = Median (gegen Ausreißer)
rule-trimmed_mean = Gestutzter Mittelwert
missed-training = Kein Update von { $name }.
missed-opening = Das Update von { $name } wurde nicht abgegeben.
missed-committing = Keine Bewertungen von { $name }.
missed-revealing = { $name } hat seine Bewertungen nicht entsiegelt.
missed-attesting = { $name } hat das Ergebnis nicht bestätigt.
why-unknown = Die Zentrale kennt den Grund nicht.
why-not_connected = Der Verbund ist nicht mit der Zentrale verbunden.
why-no_reply = Der Verbund wurde gefragt und hat nicht geantwortet.
why-node_failed = Seine Software ist ausgefallen.
why-inner_failed = Die Arbeit ist innerhalb des Verbunds gescheitert.
why-too_late = Seine Kliniken wurden nicht rechtzeitig fertig.
why-policy_refused = Die eigenen Regeln einer Klinik erlauben diese Arbeit nicht.
why-not_approved = Der Verbund hat seine Zustimmung zurückgezogen.
why-chain_unavailable = Der Verbund kann das gemeinsame Register nicht lesen.
why-hub_unavailable = Der Verbund konnte keine Dateien mit der Zentrale austauschen. Das kann an der Zentrale liegen.
why-wrong_key = Der Verbund unterschreibt mit einem anderen Schlüssel, als das Konsortium kennt.
why-signer_unavailable = Das Programm, das seinen Schlüssel hält, antwortet nicht.
why-reply_rejected = Was der Verbund gesendet hat, verletzt eine Regel.
why-refused = Der Verbund hat abgelehnt.
fault-silent = { $name } ist nicht erschienen
fault-unrevealed = { $name } hat seine Bewertungen nicht entsiegelt
fault-broken = { $name } hat eine defekte Datei gesendet

## tasks/points.html

lead-round-voided = Der Rat hat ihre Punkte zurückgenommen.
points-for-it = Punkte dafür
voided = zurückgenommen
points-lost = Jede Zahl gilt für Training und Bewerten zusammen. Punkte verliert nur ein abgelehntes oder defektes Update.
void = Die Punkte zurücknehmen …

## tasks/record.html

lead-record = <strong>{ $n ->
        [one] Ein Verbund nimmt
       *[other] { $n } Verbünde nehmen
    } an dieser Aufgabe teil. Die Patientendaten bleiben in den Kliniken.</strong> Das weiß die Zentrale für Artikel 30 DSGVO, Stand { $time }.
processing = Die Verarbeitung
what-is-done = Was geschieht
what-is-done-is = Kliniken trainieren auf ihren eigenen Rechnern einen Zusatz ({ $method }) zum Sprachmodell { $model }. Die Updates der Verbünde werden bewertet und zusammengeführt.
records-choices = Texte mit je einer dieser Antworten: { $labels }.
records-chat = Fragen oder Gespräche mit je einer geschriebenen Antwort.
period = Zeitraum
period-over = Vom { $begin } bis { $end }.
period-open = Seit { $begin }; noch nicht beendet.
who-takes-part = Wer teilnimmt
own-word = Kliniken und Datensätze nach eigener Angabe
hospitals = Kliniken
records = Datensätze
what = Was
count = Anzahl
size = Größe
recipients = Wer es lesen kann
measures = Technische Maßnahmen
retention = Wie lange es aufbewahrt wird
retention-unnamed = Dateien, die keine Runde nennt, werden nach { $n ->
        [one] 1 Tag
       *[other] { $n } Tagen
    } entfernt.
to-fill-in = Was die Verantwortlichen ergänzen müssen
hub-cannot-know = die Zentrale kann es nicht wissen
transfer-adapter = Modell-Updates
transfer-report = Kennzahlen zum Training
transfer-vote = Bewertungen
transfer-attestation = Bestätigungen
recipient-hub = wer die Zentrale betreibt
recipient-token_holders = alle Verbünde und alle mit einem Zugang zur Zentrale
recipient-chain_readers = alle, die das gemeinsame Register lesen können
measure-records_stay_in_hospitals = Datensätze werden nur in der Klinik gelesen, die sie hält.
measure-approval_by_each_network = Jeder Verbund stimmt der Aufgabe mit seinem eigenen Schlüssel zu.
measure-council_signs_actions = Verbünde werden nur mit den Unterschriften des Rats aufgenommen und Aufgaben nur so angelegt.
measure-signed_messages = Alles, was ein Verbund abgibt, ist unterschrieben.
measure-artifacts_checked_by_digest = Jede Datei wird an ihrem Fingerabdruck geprüft.
measure-proposals_scored_by_vote = Andere Verbünde bewerten jedes Update, bevor es angenommen wird.
measure-access_by_role = Der Zugriff auf die Zentrale richtet sich nach Rollen.
measure-audit_log_anchored = Das Prüfprotokoll wird im gemeinsamen Register versiegelt.
measure-tls = Verbindungen zur Zentrale sind verschlüsselt.
measure-single_sign_on = Personen melden sich über den Dienst ihrer Organisation an.
retention-named_artifacts_kept = Die Zentrale bewahrt Updates, Berichte und Modelle unbefristet auf.
retention-audit_log_kept = Ihr Prüfprotokoll bewahrt sie unbefristet auf.
retention-chain_not_erasable = Bewertungen, Fingerabdrücke und Unterschriften im gemeinsamen Register lassen sich nicht löschen.
fill-controllers = Verantwortliche und ihre Kontaktdaten
fill-data_protection_officer = Datenschutzbeauftragte
fill-purpose = Zweck
fill-legal_basis = Rechtsgrundlage
fill-data_subjects = Kategorien betroffener Personen
fill-personal_data_categories = Kategorien personenbezogener Daten
fill-processors = Auftragsverarbeiter
fill-third_countries = Übermittlungen in Drittländer
fill-erasure_at_hospitals = Löschfristen in den Kliniken
fill-organisational_measures = Organisatorische Maßnahmen

## tasks/round.html

lead-round-final = <strong>Sie hat ein neues Modell ergeben.</strong>
lead-round-no-better = <strong>Das Modell bleibt, wie es war.</strong> Es wurden genug Updates angenommen, doch die meisten Bewertenden fanden das gemeinsame Modell schlechter als das vorige.
lead-round-mostly-refused = <strong>Die meisten Updates wurden abgelehnt; das Modell bleibt, wie es war.</strong>
lead-round-aborted = <strong>Sie wurde abgebrochen und zählt nicht.</strong> Zu wenige haben geantwortet oder zugestimmt, oder die Aufgabe wurde angehalten.
lead-round-open = <strong>Sie läuft.</strong>
lead-round-updates = { $n } von { $all } Updates wurden angenommen.
open-its-model = Ihr Modell öffnen
what-each-added = Was jedes Update gebracht hat
bars-legend = rechts der Linie: bessere Antworten. Links der Striche: abgelehnt
report = { $sites ->
        [one] 1 Klinik
       *[other] { $sites } Kliniken
    }, { $records ->
        [one] 1 Datensatz
       *[other] { $records } Datensätze
    }, nach eigener Angabe.
report-loss = Sein Fehler im Training ging von { $first } auf { $last }.
not-scored = Nicht bewertet
being-scored = Wird bewertet
sealed = Versiegelt
still-training = Trainiert noch
nothing-came = Nichts kam
loss-rose = Sein eigener Bericht weist auf das Training: Der Fehler stieg. Fragen Sie den Verbund, was sich an seinen Daten geändert hat.
who-was-missing = Wer fehlte, und warum
a-fault = Ein Verstoß: { $what }.
who-did-what = Wer wann was tat
began-took = { $time }; insgesamt { $took }
dashed = Gestrichelt: Nichts kam
who-scored-how = Wer wie bewertet hat
sealed-until = versiegelt, bis alle da waren
scored-by = Bewertet von
its-own = eigenes
not-received = Nicht erhalten
what-travelled = Was die Verbünde verlassen hat
patient-records = Patientendaten
none = Keine
updates = Updates
files-of = { $n ->
        [one] 1 Datei
       *[other] { $n } Dateien
    } zu { $size }
scores = Bewertungen
of-networks = von { $n ->
        [one] 1 Verbund
       *[other] { $n } Verbünden
    }
settled = Endgültig
yes = Ja
not-settled = Noch nicht: Das gemeinsame Register kann sich noch ändern.
model-before = Modell davor
model-after = Modell danach
gas = Gas
lead-round-better = <strong>Sie hat das Modell verbessert: { $now } richtig, vorher { $before }.</strong>
lead-round-worse = <strong>Bei den Testdaten wurde das Modell schlechter: { $now } richtig, vorher { $before }.</strong>
lead-round-same = <strong>Das neue Modell antwortet zu { $now } richtig, vorher zu { $before }; das kann Zufall sein.</strong>
standing-accepted = Angenommen
standing-refused = Abgelehnt
standing-unscored = Zu wenige Bewertungen
standing-broken = Defekt
standing-undecided = Unentschieden
standing-why-refused = <strong>Abgelehnt: Damit antwortet das Modell deutlich schlechter.</strong> Die mittlere Bewertung der anderen ist { $gain }, die Grenze ist { $limit }.
standing-why-unscored = <strong>Ausgelassen: Zu wenige Verbünde haben es bewertet.</strong> Sein Verbund kann nichts dafür.
standing-why-broken = <strong>Ausgelassen: Die meisten Bewertenden konnten die Datei nicht verwenden.</strong>
standing-why-undecided = <strong>Unentschieden: Die fehlenden Bewertungen hätten den Ausschlag geben können.</strong> Sein Verbund kann nichts dafür.

## tasks/task.html

lead-task-learnt = <strong>Das Modell antwortet zu { $now } richtig; vor dem Training zu { $before }.</strong>
lead-task-measured = <strong>Das Modell antwortet zu { $now } richtig; nach Runde { $n } zu { $before }.</strong>
lead-task-waiting = <strong>{ $n ->
        [one] Ein weiterer Verbund muss
       *[other] { $n } weitere Verbünde müssen
    } teilnehmen, bevor eine Runde beginnen kann.</strong>
lead-task-round = Runde { $n } von { $all } läuft: { $phase }.
lead-task-early = Sie beginnt von selbst am { $time }.
lead-task-deposits = Sie beginnt, wenn { $n } Verbünde ihre Kaution hinterlegt haben.
pause = Anhalten
unpause = Fortsetzen
end-early = Vorzeitig beenden …
round-now = Runde { $n } jetzt
curve = Richtige Antworten nach jeder Runde
on-records = bei { $n ->
        [one] 1 Testdatensatz
       *[other] { $n } Testdatensätzen
    }
rounds = Runden
round = Runde
result = Ergebnis
right-column = Richtig
took = Dauer
worth-a-look = Einen Blick wert
taken-in = { $n } von { $all } Updates angenommen
left-out = Das Update von { $name } blieb draußen
approved-of = { $n } zugestimmt, { $needed } nötig
network = Verbund
its-answer = Seine Antwort
points = Punkte
deposit = Kaution
approved = Zugestimmt
in-notice = Der Verbund kam später dazu und wartet noch auf seinen Platz.
declined = Abgelehnt
revoked = Ausgestiegen
not-approved = Hat nicht zugestimmt
terms = Bedingungen
number = Nummer
digest-of-terms = Fingerabdruck der Bedingungen
digest-of-spec = Fingerabdruck des Aufgabendokuments
budget = Budget
paid-in = Eingezahlt
paid-out = Ausgezahlt
paid-back = Zurückgegeben
how-to-pay = Geld bewegt nur der eigene Schlüssel seines Besitzers:
papers = Unterlagen
record = Verzeichnis der Verarbeitungstätigkeiten
record-for = Der Bericht für Ihre Datenschutzbeauftragten.
evidence = Nachweise mit ihren Belegen
evidence-is = Sie lassen sich ohne die Zentrale prüfen. Sie enthalten das ganze Prüfprotokoll, mit Namen von Personen.
like-this = Eine Aufgabe wie diese entwerfen
lead-task-running = Die nächste Runde beginnt von selbst.
lead-task-paused = Sie ist nach { $n } von { $all } Runden angehalten, bis der Rat sie fortsetzt.
lead-task-ending = Der Rat hat sie beendet; ihre letzte Runde ist noch offen.
lead-task-cancelled = Der Rat hat sie nach { $n } von { $all } Runden beendet.
lead-task-expired = Sie stand zu lange still und endete nach { $n } von { $all } Runden.
lead-task-finished = { $all ->
        [one] Ihre Runde ist
       *[other] Ihre { $all } Runden sind
    } fertig.
