### The dashboard's German messages, in Project Fluent syntax, grouped by the template that uses them.
### Messages named summary-* appear below a page's title. Every language defines the same ids and variables.

## base.html

skip = Zum Inhalt springen
navigation = Hauptnavigation
live = Live
live-lost = Verbindung zum Hub unterbrochen. Diese Seite ist möglicherweise veraltet. Verbindung wird wiederhergestellt …
live-ended = Ihre Sitzung ist abgelaufen. Ihre Eingaben bleiben erhalten.
sign-in-new-tab = In neuem Tab anmelden
theme = Dunkles Design umschalten
sign-out = Abmelden
copied = Kopiert
nav-overview = Übersicht
nav-own = Ihr Verbund
nav-networks = Verbünde
nav-tasks = Aufgaben
nav-models = Modelle
nav-council = Rat
nav-ledger = Ledger
nav-audit = Audit-Log
nav-settings = Einstellungen
role-admin = Administrator
role-operator = Operator
role-auditor = Auditor
role-coordinator = Rundenkoordinator
role-host = Hub-Server
role-none = Nicht angemeldet
unit-days = { $n ->
        [one] 1 Tag
       *[other] { $n } Tage
    }
unit-hours = { $n } Std.
unit-minutes = { $n } Min.
unit-seconds = { $n } s
list-more = { $n } weitere
list-none = keine

## ui.html

print = Drucken oder als PDF speichern
node-key-of = Node-Schlüssel von { $network }
task-n = Aufgabe { $n }
task-round = { $task }, Runde { $round }
round-n = Runde { $n }
baseline = Baseline
copy = Kopieren
technical-details = Technische Details
request-failed = Die Anfrage ist fehlgeschlagen.
cancel = Abbrechen
older = Ältere anzeigen
error-invalid_field = Prüfen Sie das markierte Feld.
field-error-invalid_name = Ein Name beginnt mit einem Buchstaben oder einer Ziffer. Erlaubt sind auch Leerzeichen, Punkte, Bindestriche, Unterstriche und Apostrophe.
field-error-invalid_task_name = Der Name einer Aufgabe beginnt mit einem Buchstaben oder einer Ziffer und enthält nur Buchstaben, Ziffern und Bindestriche.
field-error-mixed_scripts = Ein Wort darf lateinische, griechische und kyrillische Buchstaben nicht mischen, da sie sich ähneln.
field-error-missing = Füllen Sie das markierte Feld aus.
field-error-string_too_long = Das markierte Feld darf höchstens { $limit } Zeichen enthalten.
field-error-int_parsing = Das markierte Feld braucht eine ganze Zahl.
field-error-greater_than_equal = Die Zahl im markierten Feld muss mindestens { $limit } sein.
field-error-less_than_equal = Die Zahl im markierten Feld darf höchstens { $limit } sein.
field-error-less_than = Die Zahl im markierten Feld muss kleiner als { $limit } sein.
field-error-too_few_networks = Wählen Sie Verbünde von mindestens { $limit } Organisationen, die eine Runde braucht.
field-error-no_networks = Wählen Sie mindestens einen Verbund.
field-error-name_taken = Eine Aufgabe oder eine offene Aktion trägt diesen Namen bereits.
error-name_taken = Dieser Name ist bereits vergeben.
error-invite_open = Dieser Verbund hat eine offene Einladung. Ist die Datei verloren, ziehen Sie die Einladung zuerst unter Verbünde zurück.
error-wrong_check_number = Die Prüfnummer stimmt nicht überein. Lassen Sie sie erneut vorlesen. Weicht sie weiterhin ab, gehören die Schlüssel nicht zu diesem Verbund.
error-bad_passkey = Der Passkey wurde nicht akzeptiert.
error-bad_signature = Die Datei enthält eine Signatur, die von keinem Ratsmitglied stammt.
error-invalid_draft = Die Aufgabe kann nicht angelegt werden.
error-undescribed_task = Eine Aufgabe braucht einen Namen und einen Zweck.
error-artifact_missing = Eine Datei, die die Aufgabe braucht, fehlt.
error-invalid_terms = Prüfen Sie die Bedingungen.
error-invalid_governance_action = Dies ist keine gültige Datei einer Governance-Aktion.
error-other_action = Diese Datei gehört zu einer anderen Governance-Aktion.
error-unauthenticated = Die Anmeldung ist fehlgeschlagen.
error-not_allowed = Dazu fehlt Ihnen die Berechtigung.
error-role_claim_missing = Der Identitätsanbieter hat Ihre Gruppen nicht genannt. Bitten Sie dessen Administration, sie zu senden.
error-not_found = Der angeforderte Eintrag wurde nicht gefunden.
error-conflict = Die Anfrage widerspricht dem aktuellen Zustand.
error-unavailable = Der Dienst ist vorübergehend nicht verfügbar.
error-initial_adapter_is_affected = Das initiale Modell dieser Aufgabe wurde mit den widerrufenen Datensätzen trainiert.

## confirm.html

reason = Begründung
reason-hint = Geben Sie keine Patientendaten ein.
reason-public-hint = Die Begründung wird auf der Chain veröffentlicht. Geben Sie keine Patientendaten ein.
needs-council = Damit entwerfen Sie eine Governance-Aktion. Sie wird wirksam, sobald genügend Ratsmitglieder signiert haben.
confirm-dismiss = { $name } ausschließen?
summary-confirm-dismiss = Der Verbund verliert sofort den Zugriff auf den Hub, auch während einer Runde, und wird nicht mehr ausgelost. Er behält seine Punkte, und seine Beiträge bleiben in den Modellen. Ist er Eigentümer seiner Gruppe, werden deren nicht abgerufene Auszahlungen zurückgehalten.
confirm-dismiss-submit = Ausschluss entwerfen
confirm-refuse = { $name } ablehnen?
summary-confirm-refuse = Der Verbund wird nicht aufgenommen. Mit einer neuen Einladung kann er den Beitritt erneut beantragen.
confirm-refuse-submit = Antrag ablehnen
confirm-withdraw-invite = Einladung für { $name } zurückziehen?
summary-confirm-withdraw-invite = Danach kann damit niemand mehr den Beitritt beantragen. Sie können eine neue erstellen.
confirm-withdraw-invite-submit = Einladung zurückziehen
confirm-pause = { $name } pausieren?
summary-confirm-pause = Eine offene Runde wird abgebrochen, ohne dass Verstöße erfasst werden. Das neueste Modell bleibt erhalten.
confirm-pause-submit = Aktion entwerfen
confirm-unpause = { $name } fortsetzen?
summary-confirm-unpause = Die nächste Runde beginnt mit dem neuesten Modell.
confirm-unpause-submit = Aktion entwerfen
confirm-go_on = Mit { $name } fortfahren?
summary-confirm-go_on = Die nächste Runde beginnt sofort mit dem neuesten Modell und verbraucht Privacy-Budget. Nur neue Runden können die Aufgabe wieder pausieren.
confirm-go_on-submit = Fortfahren
confirm-cancel = { $name } vorzeitig beenden?
summary-confirm-cancel = Eine offene Runde läuft zu Ende, weitere Runden starten nicht. Dies kann nicht rückgängig gemacht werden.
confirm-cancel-submit = Aktion entwerfen
confirm-void = Runde { $round } annullieren?
summary-confirm-void = Die Modelle und Punkte dieser und aller späteren Runden entfallen, und die Aufgabe kehrt zum vorherigen Modell zurück. Verstöße bleiben erhalten. Dies kann nicht rückgängig gemacht werden.
confirm-void-submit = Aktion entwerfen
confirm-waive = Strafe für { $name } erlassen?
summary-confirm-waive = Der Verbund erhält die einbehaltene Sicherheitsleistung zurück. Der Verstoß bleibt vermerkt.
confirm-waive-submit = Erlass entwerfen
confirm-withhold = Punkte von { $name } einbehalten?
summary-confirm-withhold = Der Verbund wird für diese Aufgabe nicht vergütet, und die Geldgeber erhalten seinen Anteil zurück. Der Rat kann die Punkte bis zum Ende der Einspruchsfrist nach der Aufgabe freigeben.
confirm-withhold-submit = Aktion entwerfen
confirm-release = Punkte von { $name } freigeben?
summary-confirm-release = Der Verbund wird für alle seine Punkte in dieser Aufgabe vergütet.
confirm-release-submit = Aktion entwerfen
confirm-pay_weight = Vergütungsgewicht von { $name } ändern?
summary-confirm-pay_weight = Die Proposer einer Runde teilen deren Punkte im Verhältnis ihrer Gewichte. Die Änderung gilt für alle Aufgaben, aber nicht für abgeschlossene Runden.
confirm-pay_weight-submit = Aktion entwerfen
confirm-start = { $name } mit den { $n } bereiten Verbünden starten?
summary-confirm-start = Die übrigen können in einer späteren Runde hinzukommen, sofern die Aufgabe dann noch läuft.
confirm-start-submit = Aufgabe starten
confirm-upheld = Verstoß von { $name } bestätigen?
summary-confirm-upheld = Der Verbund kann Ihre Begründung lesen. Der Verstoß wird aus den offenen Entscheidungen entfernt.
confirm-upheld-submit = Verstoß bestätigen
confirm-explained = Verstoß von { $name } erklären
summary-confirm-explained = Der Administrator des Konsortiums liest Ihre Erklärung vor der Entscheidung. Andere Verbünde sehen sie nicht.
confirm-explained-submit = Erklärung senden
confirm-discard = Diese Governance-Aktion verwerfen?
summary-confirm-discard = Der Hub löscht seine Kopie. Anderswo gespeicherte Signaturen bleiben gültig, bis die Aktion abläuft.
confirm-discard-submit = Verwerfen
confirm-remove-template = Die Vorlage { $name } entfernen?
summary-confirm-remove-template = Daraus angelegte Aufgaben bleiben unverändert. Zahlen, die Verbünde dafür gemeldet haben, werden gelöscht.
confirm-remove-template-submit = Entfernen
confirm-check = Audit-Log erneut prüfen?
summary-confirm-check = Der Hub prüft jeden Eintrag. Bei einem großen Log kann das einige Minuten dauern.
confirm-check-submit = Prüfung starten
confirm-link = Anmeldelink für { $name } erstellen?
summary-confirm-link = Wer den Link öffnet, kann einen Passkey für diesen Benutzer registrieren. Entfernen Sie einen verlorenen Passkey zusätzlich.
confirm-link-submit = Link erstellen
confirm-remove-user = { $name } entfernen?
summary-confirm-remove-user = Damit werden die Sitzungen und Passkeys des Benutzers sowie alle von ihm erstellten API-Token und Einladungen widerrufen. Wer seinen Passkey über einen Link dieses Benutzers registriert hat, braucht einen neuen Link; Sie selbst ausgenommen. Entfernen Sie den Benutzer bei Single Sign-on auch beim Identity Provider.
confirm-remove-user-submit = Entfernen
confirm-remove-passkey = Diesen Passkey entfernen?
summary-confirm-remove-passkey = Die Anmeldung damit ist nicht mehr möglich, und die anderen Sitzungen des Benutzers enden. Damit erstellte API-Token, Passkeys und Einladungen werden ebenfalls widerrufen.
confirm-remove-passkey-submit = Entfernen
confirm-rotate = Dieses API-Token rotieren?
summary-confirm-rotate = Sie erhalten ein neues Secret, das alte wird sofort ungültig. Aktualisieren Sie anschließend die Anwendung, die es verwendet.
confirm-rotate-submit = Token rotieren
confirm-revoke = Dieses API-Token widerrufen?
summary-confirm-revoke = Anwendungen, die es verwenden, verlieren sofort den Zugriff. Damit erstellte API-Token, Passkeys und Einladungen werden ebenfalls widerrufen.
confirm-revoke-submit = Token widerrufen

## audit.html

summary-audit-empty = Das Audit-Log enthält noch keine Einträge.
summary-audit-checking = <strong>Prüfung läuft:</strong> { $n } von { $total } Einträgen geprüft, bisher ohne Befund.
summary-audit-gap = <strong>Laut Log { $n ->
        [one] ging 1 Eintrag
       *[other] gingen { $n } Einträge
    } beim Wiederherstellen eines Backups verloren.</strong> Alle anderen Einträge sind unverändert.
summary-audit-intact = <strong>Das Audit-Log ist intakt.</strong> Geprüfte Einträge bis { $time }: { $n }, keiner verändert oder fehlend.
summary-audit-changed = <strong>Integritätsprüfung fehlgeschlagen: Eintrag { $n } oder ein mit ihm verankerter Eintrag wurde verändert.</strong>
summary-audit-missing = <strong>Integritätsprüfung fehlgeschlagen: Eintrag { $n } fehlt.</strong>
anchored-rows = Auf der Blockchain verankert: { $n } von { $total }.
export-log = Log exportieren
verify-again = Erneut prüfen …
builtin-chain = Dieser Hub betreibt seine eigene Chain, daher vertrauen alle Mitglieder seinem Betreiber
builtin-chain-hint = Der Betreiber kann Nachrichten verzögern oder verwerfen, die Auslosung bestimmen und Knoten einen falschen Zustand zeigen. Knoten halten an, wenn ein Block verschwindet, den sie gesehen haben. Wer den Hub erreicht, kann die Chain lesen. Verwenden Sie eine unabhängige Chain, bevor es um Geld geht oder wenn ein Mitglied oder eine externe Prüfstelle nicht vom Betreiber abhängen darf.
verify-independently = Unabhängig prüfen
verify-independently-hint = Um das Log zu prüfen, ohne dem Hub zu vertrauen, exportieren Sie es und führen Sie diesen Befehl auf einem beliebigen Rechner mit Ihrem eigenen RPC-Endpunkt aus. Das Nachweispaket einer Aufgabe finden Sie auf deren Seite.
user-or-keyword = Benutzer oder Stichwort
role = Rolle
outcome-done = Erfolgreich
from-day = Von (UTC)
to-day = Bis (UTC)
search = Suchen
operation = Vorgang
user = Benutzer
no-matches-on-page = Bisher keine Treffer. Ältere Einträge wurden noch nicht durchsucht.
no-matches = Keine passenden Einträge.
operation-invite_network = Verbund eingeladen
operation-withdraw_invite = Einladung zurückgezogen
operation-enrol = Beitritt beantragt
operation-approve_enrolment = Beitrittsantrag genehmigt
operation-refuse_enrolment = Beitrittsantrag abgelehnt
operation-end_enrolment = Ausschluss entworfen
operation-admit_node = Aufnahme entworfen
operation-create_task = Anlage einer Aufgabe entworfen
operation-draft_task = Aufgabe entworfen
operation-pause_task = Pausierung einer Aufgabe entworfen
operation-start_task = Aufgabe gestartet, ohne auf alle Verbünde zu warten
operation-unpause_task = Aufgabe fortgesetzt oder Fortsetzung entworfen
operation-cancel_task = Beendigung einer Aufgabe entworfen
operation-draft_action = Governance-Aktion entworfen
operation-submit_action = Governance-Aktion eingereicht
operation-sign_action = Governance-Aktion signiert
operation-discard_action = Governance-Aktion verworfen
operation-approve_task = Aufgabe zugestimmt
operation-decline_task = Aufgabe abgelehnt
operation-revoke_task = Zustimmung zu einer Aufgabe widerrufen
operation-rotate_signer = Signaturschlüssel rotiert
operation-explain_fault = Verstoß erklärt
operation-uphold_fault = Verstoß bestätigt
operation-propose = Versiegelten Vorschlag eingereicht
operation-open_proposal = Vorschlag geöffnet
operation-commit = Stimme verdeckt abgegeben
operation-reveal = Stimme offengelegt
operation-attest = Attestierung eingereicht
operation-report_absences = Ausfälle gemeldet
operation-report_aggregate = Aggregat gemeldet
operation-create_grant = Zugriff auf Artefakte einer Runde gewährt
operation-put_artifact = Artefakt hochgeladen
operation-put_task_template = Aufgabenvorlage hinzugefügt
operation-delete_task_template = Aufgabenvorlage entfernt
operation-report_sites = Status der Kliniken gemeldet
operation-report_egress = Ausgehende Daten gemeldet
operation-publish_policy = Richtlinie veröffentlicht
operation-report_statistics = Statistik gemeldet
operation-report_withdrawal = Widerruf einer Einwilligung gemeldet
operation-record_remedy = Maßnahme zu einem Widerruf erfasst
operation-sign_in = Mit API-Token angemeldet
operation-show_sign_in = Anmeldelink geöffnet
operation-sign_in_by_link = Mit Link angemeldet
operation-sign_in_by_passkey = Mit Passkey angemeldet
operation-finish_single_sign_on = Mit Single Sign-on angemeldet
operation-sign_in_node = Mit Node-Schlüssel angemeldet
operation-sign_out = Abgemeldet
operation-add_passkey = Passkey hinzugefügt
operation-remove_passkey = Passkey entfernt
operation-create_user = Benutzer hinzugefügt
operation-delete_user = Benutzer entfernt
operation-create_user_link = Anmeldelink für einen Benutzer erstellt
operation-create_ticket = Anmeldelink erstellt
operation-dashboard_link = Anmeldelink auf dem Hub-Server erstellt
operation-create_token = API-Token erstellt
operation-rotate_token = API-Token rotiert
operation-revoke_token = API-Token widerrufen
operation-verify_audit_log = Prüfung des Audit-Logs gestartet
operation-restore = Backup wiederhergestellt

## waits.html

view = Ansehen
overview-signatures = Eine Governance-Aktion benötigt Signaturen
overview-signatures-detail = { $detail }. Es { $n ->
        [one] fehlt noch 1 Signatur
       *[other] fehlen noch { $n } Signaturen
    }.
overview-signatures-consequence = Andernfalls läuft sie am { $until } ab.
overview-signatures-button = Signaturen einholen
overview-enrolment = { $subject } beantragt den Beitritt
overview-enrolment-detail = Eingegangen am { $since }. Prüfen Sie die Schlüssel telefonisch; das dauert etwa zwei Minuten.
overview-enrolment-consequence = Bis zur Aufnahme kann der Verbund nicht teilnehmen.
overview-enrolment-button = Antrag prüfen
overview-fine = { $name } hat in Runde { $round } eine Strafe erhalten
overview-fine-detail = Ein Teil der Sicherheitsleistung für { $task } wird einbehalten.
overview-fine-consequence = Ohne Erlass verfällt der Betrag am { $until }.
overview-fine-button = Strafe prüfen
overview-withdrawal = Einwilligung bei { $name } widerrufen
overview-withdrawal-detail = Der Verbund hat die betroffenen Datensätze in { $task } verwendet.
overview-withdrawal-consequence = Bis eine Maßnahme erfasst ist, bleiben die Modelle unverändert, und ihre Compliance-Berichte weisen den offenen Widerruf aus.
overview-withdrawal-button = Widerruf prüfen
overview-too_few_approvals = Für { $task } bleiben zu wenige Verbünde
overview-too_few_approvals-detail = Die Aufgabe braucht noch { $n ->
        [one] 1 Zustimmung
       *[other] { $n } Zustimmungen
    }, und zu viele Verbünde haben abgelehnt.
overview-too_few_approvals-consequence = Keine Runde startet, bis Sie weitere Verbünde aufnehmen oder einer sich umentscheidet.
overview-too_few_approvals-button = Zustimmungen ansehen
overview-paused = { $task } ist pausiert
overview-paused-consequence = Bis zur Fortsetzung startet keine Runde.
overview-paused-button = Aufgabe ansehen
overview-held = { $task } ist nach Runde { $n } pausiert
overview-held-consequence = Die Aufgabe behält ihr restliches Privacy-Budget und verfällt am { $until }.
overview-held-button = Aufgabe ansehen
overview-own_decision = Zustimmung zu { $task } angefragt
overview-own_decision-detail = Angefragt am { $since }.
overview-own_decision-consequence = Ohne Ihre Zustimmung nimmt Ihr Verbund nicht teil.
overview-own_decision-button = Aufgabe prüfen
overview-own_fine = Ihr Verbund hat in Runde { $round } eine Strafe erhalten
overview-own_fine-detail = Ein Teil Ihrer Sicherheitsleistung für { $task } wird einbehalten.
overview-own_fine-consequence = Ohne Erlass durch den Rat verfällt der Betrag am { $until }.
overview-own_fine-button = Verstoß erklären
overview-own_certificate_expiring = Erneuern Sie Ihr Serverzertifikat
overview-own_certificate_expiring-detail = Ihre Kliniken benötigen es für die Verbindung.
overview-own_certificate_expiring-consequence = Es läuft am { $until } ab; danach verlieren sie die Verbindung.
overview-own_certificate_expiring-button = Anleitung ansehen
overview-forged = Das Modell aus Runde { $round } von { $task } ist gefälscht
overview-forged-detail = Es ist nicht das Aggregat der angenommenen Vorschläge, daher ist das Training angehalten. Der Rat kann die Runde bis { $until } annullieren. Andernfalls beenden Sie die Aufgabe und starten eine neue ab dem Modell davor.
overview-no_blocks = Der Hub empfängt keine Blöcke von der Blockchain
overview-no_blocks-detail = Das Dashboard zeigt den Stand vom { $since }. Prüfen Sie, ob der Worker des Hubs läuft.
overview-no_blocks-never = Es wurden noch keine Blöcke indiziert. Prüfen Sie, ob der Worker des Hubs läuft.
overview-endpoint_failed = Ein RPC-Endpunkt ist gestört
overview-endpoint_failed-detail = Details: { $detail }
overview-audit_failed = Integritätsprüfung des Audit-Logs fehlgeschlagen
overview-audit_failed-detail = Das Problem liegt bei Eintrag { $n }.
overview-maintenance = Der Hub benötigt Wartung
overview-maintenance-detail = Details: { $detail }
overview-stalled = { $task } wird aufgehalten
overview-stalled-detail = { $detail } Seit { $since }.
overview-coordinator_failed = Der Koordinator für Runde { $round } von { $task } ist ausgefallen
overview-coordinator_failed-detail = Der Hub startet ihn neu. { $detail }
overview-silent = { $name } meldet sich nicht mehr
overview-silent-detail = Letzter Kontakt: { $since }.
overview-site = { $subject } ({ $name }) meldet ein Problem
overview-site-detail = { $detail } (seit { $since }).
overview-certificate_expiring = Ein Zertifikat von { $name } läuft bald ab
overview-certificate_expiring-detail = Erneuert der Operator es nicht, verlieren die Kliniken am { $until } die Verbindung.
site-problem-not_connected = Nicht verbunden
site-problem-server_unreachable = Der Server des Verbunds ist nicht erreichbar
site-problem-paused = Von der Klinik pausiert
site-problem-policy_refused = Die Richtlinie hat den Job abgelehnt
site-problem-model_missing = Das Basismodell fehlt
site-problem-failed = Der letzte Job ist fehlgeschlagen
site-problem-certificate_expiring = Das Zertifikat läuft bald ab

## ledger.html

summary-ledger-own = <strong>Ihr Verbund hat { $points } Punkte.</strong>
summary-ledger = <strong>Die meisten Punkte: { $name } mit { $points }.</strong>
summary-ledger-empty = <strong>Noch keine Punkte.</strong> Punkte werden vergeben, sobald eine Runde final oder verworfen ist.
summary-ledger-fines = { $n ->
        [one] 1 Strafe kann
       *[other] { $n } Strafen können
    } noch erlassen werden.
across-all-tasks = über alle Aufgaben
earned = Verdient
faults = Verstöße
newest-first = neueste zuerst
fine-waived = { $amount } erlassen
fine-open = { $amount } einbehalten
fine-lost = { $amount } verfallen
transactions = Transaktionen des Hubs
only-refused = Nur abgelehnte
subject = Betrifft
time = Zeit
intent-refused = Abgelehnt
intent-mined = Im Block
transaction = Transaktion
block = Block
chain-id = Chain-ID
sender = Absender
summary-transaction = Der Hub sendet diesen Aufruf an die Blockchain. Wer sie lesen kann, findet die Transaktion über ihren Hash.
intent-action = Governance-Aktion
intent-anchor = Verankerung des Audit-Logs
intent-request_round = Runde angefordert
intent-fill_block = Block für eine ruhende Blockchain
intent-expire = Inaktive Aufgabe beendet
intent-end_phase_early = Phase vorzeitig beendet
intent-announce_early_end = Vorzeitiges Ende einer Phase angekündigt
intent-advance = Runde fortgeführt
intent-book = Strafen gebucht
intent-claim = Auszahlung
intent-withdraw = Sicherheitsleistung zurückgezahlt
intent-refund = Restbudget erstattet
intent-approval = Zustimmung von { $name }
intent-revocation = Zustimmung von { $name } widerrufen
intent-rotation = Schlüsselrotation von { $name }
intent-proposal = Versiegelter Vorschlag von { $name }
intent-opening = Vorschlag von { $name } geöffnet
intent-commit = Verdeckte Stimme von { $name }
intent-reveal = Stimme von { $name } offengelegt
intent-attestation = Attestierung von { $name }

## overview.html

summary-decisions = <strong>{ $n ->
        [one] 1 Vorgang wartet
       *[other] { $n } Vorgänge warten
    } auf Ihre Entscheidung.</strong>
summary-decisions-of-others = <strong>{ $n ->
        [one] 1 Entscheidung ist
       *[other] { $n } Entscheidungen sind
    } offen.</strong>
summary-training = { $n ->
        [one] 1 Klinikverbund trainiert
       *[other] { $n } Klinikverbünde trainieren
    } ein gemeinsames Modell. Patientendaten bleiben in den Kliniken.
summary-stalled = Jede offene Runde wird aufgehalten.
summary-idle = Derzeit läuft keine Runde.
summary-no-task = Noch keine Aufgaben.
summary-no-network = Noch ist kein Verbund beigetreten.
summary-problems = { $n ->
        [one] 1 Problem erfordert
       *[other] { $n } Probleme erfordern
    } Aufmerksamkeit.
summary-no-waits = Keine offenen Entscheidungen, keine Probleme.
invite = Verbund einladen
new-task = Neue Aufgabe
your-decisions = Ihre offenen Entscheidungen
decisions-button = { $n ->
        [one] 1 Entscheidung
       *[other] { $n } Entscheidungen
    } ↓
problems-button = { $n ->
        [one] 1 Problem
       *[other] { $n } Probleme
    } ↓
pending-decisions = Offene Entscheidungen
most-urgent-first = dringendste zuerst
round-of = Runde { $n } von { $total }
round-after-aborts = Runde { $n } ({ $played } von { $total } abgeschlossen)
view-latest-model = Neuestes Modell ansehen
problems = Probleme
recent-activity = Letzte Aktivitäten
nothing-yet = Noch keine.
event-enrolment-received = { $network } hat den Beitritt beantragt
event-node-admitted = { $name } wurde aufgenommen
event-node-dismissed = { $name } wurde ausgeschlossen
event-task-created = Aufgabe erstellt
event-task-approved = { $name } hat zugestimmt
event-task-declined = { $name } hat abgelehnt
event-task-revoked = { $name } hat die Zustimmung widerrufen
event-task-paused = Aufgabe pausiert
event-task-unpaused = Aufgabe fortgesetzt
event-task-ended = Aufgabe beendet
event-round-drawn = Rollen ausgelost, Training gestartet
event-round-proposed = { $name } hat einen Vorschlag eingereicht
event-round-committed = { $name } hat abgestimmt
event-round-tallied = { $accepted } von { $total } Vorschlägen angenommen
event-round-closed-final = Runde { $round } hat ein neues Modell ergeben
event-round-closed-rejected = Runde { $round } wurde verworfen
event-round-closed-aborted = Runde { $round } wurde abgebrochen
event-round-voided = Runde { $round } wurde annulliert
event-round-forged = Das Modell aus Runde { $round } ist gefälscht
event-fault-recorded = Verstoß von { $name } erfasst
event-fault-waived = Strafe für { $name } erlassen
event-withdrawal-reported = Widerruf einer Einwilligung gemeldet

## map.html

map-title = Wer arbeitet?
map-hub = Hub
map-networks = { $n ->
        [one] 1 Verbund
       *[other] { $n } Verbünde
    }
map-counts = { $networks }, { $n ->
        [one] 1 Klinik
       *[other] { $n } Kliniken
    }
map-waits-for = auf { $names }
map-waits-for-many = auf { $n } andere Verbünde
activity-offline = Offline
activity-blocked = Blockiert
activity-paused = Pausiert
activity-unknown = Unbekannt
activity-undecided = Nicht entschieden
activity-preparing = Bereitet vor
activity-training = Trainiert
activity-voting = Stimmt ab
activity-waiting = Wartet
activity-ready = Bereit
activity-not_training = Trainiert nicht
activity-receiving = Erwartet das Modell
activity-finished = Fertig
activity-connected = Verbunden
activity-member = Mitglied
activity-refused = Abgelehnt
activity-absent = Nimmt nicht teil

## compliance.html

privacy-spent = Verbrauchtes Privacy-Budget
privacy-spent-hint = für die gesamte Aufgabe, laut Angabe der Kliniken
noise = Differential Privacy
waiver-needed = Diese Aufgabe hat keine Differential Privacy. Um teilzunehmen, muss jede Klinik für ihren Datenbestand darauf verzichten.
reported-by = Gemeldet von
hospitals-of = { $n } von { $total } Kliniken
epsilon-hint = ε begrenzt, wie viel die Updates, Statistiken und Validierungen einer Klinik zusammen über eine Person oder einen Datensatz verraten können. Kleinere Werte schützen besser.
per-patient = pro Patient
per-record = pro Datensatz
per-hospital = pro Klinik, nur für Updates
secure-aggregation = Sichere Aggregation
secure-aggregation-value = Der Server eines Verbunds sieht nur Summen über mindestens drei Kliniken.
remedy-reason = Begründung: { $text }
withdrawals = Widerrufene Einwilligungen
withdrawn = Am { $time } wurde die Einwilligung für Datensätze widerrufen, die erstmals in { $round } verwendet wurden.
noise-not_reported = Nicht gemeldet
noise-limit = Höchstens ε = { $epsilon }, die Grenze der Aufgabe. Diese Kliniken teilen ihren Verbrauch nicht mit.
noise-no_updates = Keine Updates gesendet
noise-never = Nicht angewendet: keine Garantie
noise-sometimes = Nur auf manche Updates angewendet: keine Garantie
noise-always = Auf alle Updates angewendet: ε ≤ { $epsilon }, δ = { $delta }
remedy-open = Es wurde noch keine Maßnahme erfasst.
remedy-needless = Kein Modell wurde damit trainiert.
remedy-published = Kein gemeinsames Modell wurde damit trainiert, möglicherweise aber ein veröffentlichter Vorschlag.
remedy-continued = Das Training wird in { $task } mit einem Modell fortgesetzt, das nicht damit trainiert wurde.
remedy-retrained = Das Modell wird in { $task } ohne diese Datensätze neu trainiert.
remedy-kept = Die Modelle wurden beibehalten.

## error.html

to-overview = Zur Übersicht
error-page-forbidden = Zugriff verweigert
summary-error-forbidden = Ihrer Rolle fehlt die Berechtigung dafür.
error-page-stale = Erneut anmelden
summary-error-stale = Diese Aktion gewährt dauerhaften Zugriff und erfordert deshalb eine Anmeldung innerhalb der letzten 30 Minuten. Melden Sie sich ab und erneut an.
error-page-not-found = Seite nicht gefunden
summary-error-not-found = Die angeforderte Seite existiert auf diesem Hub nicht.
error-page-rate-limited = Zu viele Anfragen
summary-error-rate-limited = Warten Sie einen Moment und versuchen Sie es erneut.
error-page-unavailable = Dienst nicht verfügbar
summary-error-unavailable = Der Hub kann diese Anfrage derzeit nicht bearbeiten. Geben Sie die folgenden Details an den Administrator weiter.
error-page-other = Anfrage fehlgeschlagen
summary-error-other = Es wurde nichts geändert.

## council/submit.html

summary-submit-signatures = Die Signaturen der Datei werden zu den bereits gesammelten hinzugefügt. Die Datei enthält keine geheimen Daten.
submit = Einreichen
signed-file = Signierte Datei
paste-contents = Oder Inhalt einfügen

## council/list.html

summary-council-waiting = <strong>{ $n ->
        [one] 1 Governance-Aktion benötigt
       *[other] { $n } Governance-Aktionen benötigen
    } Signaturen.</strong>
summary-council-idle = <strong>Keine Governance-Aktion benötigt Signaturen.</strong>
council-threshold = { $n } von { $total } Ratsmitgliedern müssen jede Aktion signieren. Der Hub braucht ihre Schlüssel nicht.
governance-actions = Governance-Aktionen
governance-action = Governance-Aktion
signatures = Signaturen
drafted = Entworfen

## council/action.html

view-task = Aufgabe ansehen
view-network = Verbund ansehen
discard = Verwerfen …
how-to-sign = So wird signiert
how-to-sign-hint = der Hub braucht Ihren Schlüssel nicht
wallet-intro = Ihre Wallet zeigt in einem eigenen Fenster, was Sie signieren; der Hub kann es nicht verändern. Sie zeigt Adressen und Zahlen, aber keine Namen. Prüfen Sie dort:
wallet-check-type = Verlangt wird eine Signatur vom Typ <code>{ $type }</code>. Lehnen Sie jede andere Anfrage und jede Transaktion ab.
wallet-check-spec = <code>specDigest</code> steht für Name, Zweck und Einstellungen der Aufgabe. Der Wert muss der SHA-256 von { $file } sein, <code>{ $digest }</code>. Um sich auf keine Seite des Hubs zu verlassen, lesen Sie diese Datei und berechnen ihre Prüfsumme selbst. Die übrigen Werte sind die Bedingungen.
wallet-check-keys = <code>node</code> und <code>signer</code> sind das Konto und der Signaturschlüssel, die Ihnen der Operator des Verbunds am Telefon vorliest.
wallet-check-group = Fragen Sie den Operator, ob schon ein Verbund derselben Organisation Mitglied ist. Dann muss <code>group</code> die Nummer sein, die <code>collegium node group</code> dort anzeigt. Jede andere Nummer gibt der Organisation einen zweiten Sitz.
wallet-check-task = <code>task</code> ist { $n }, die Nummer dieser Aufgabe.
wallet-choice = Wallet
wallet-sign = Mit Wallet signieren
wallet-busy = Warten auf Ihre Wallet …
wallet-missing = <strong>Dieser Browser hat keine Wallet.</strong> Installieren Sie eine, etwa MetaMask, oder signieren Sie mit einer Schlüsseldatei.
wallet-account = <strong>Das Konto der Wallet ist kein Ratsmitglied oder hat bereits signiert.</strong> Verbinden Sie das Konto eines Mitglieds mit dieser Website und versuchen Sie es erneut.
wallet-chain = <strong>Die Wallet konnte nicht zur Blockchain des Konsortiums wechseln.</strong> Fügen Sie der Wallet die Blockchain mit der ID { $chain } hinzu, oder signieren Sie mit einer Schlüsseldatei.
wallet-refused = <strong>Die Anfrage wurde in der Wallet abgelehnt.</strong> Es wurde nichts signiert.
wallet-failed = <strong>Die Wallet meldet einen Fehler.</strong> Es wurde nichts signiert.
sign-with-key-file = Stattdessen mit einer Schlüsseldatei signieren
sign-online = Online mit einem API-Token. Der Befehl zeigt die Aktion an und verlangt eine Bestätigung:
sign-offline = Oder offline mit einer Datei, die auf beliebigem Weg übermittelt werden kann:
download-action = Aktionsdatei herunterladen
submit-signatures = Signaturen einreichen
member = Mitglied
signed = Signiert
not-signed = Nicht signiert
digest = Hash
signed-content = Signierter Inhalt
summary-action-waiting = <strong>Es { $n ->
        [one] fehlt noch 1 Signatur
       *[other] fehlen noch { $n } Signaturen
    }.</strong> Bis dahin ist die Aktion wirkungslos; sie läuft am { $until } ab.
summary-action-sending = <strong>Genügend Mitglieder haben signiert.</strong> Der Hub sendet die Aktion an die Blockchain.
summary-action-executed = <strong>Die Aktion wurde signiert und auf der Blockchain ausgeführt.</strong>
summary-action-refused = <strong>Die Aktion wurde signiert, aber von der Blockchain abgelehnt</strong> ({ $error }). Es wurde nichts geändert.
summary-action-expired = <strong>Die Aktion ist am { $until } abgelaufen.</strong> Es wurde nichts geändert.
summary-action-obsolete = <strong>Die Aufgabe ist beendet; die Aktion benötigt keine Signaturen mehr.</strong>

## council/macros.html

member-add = hinzufügen
member-remove = entfernen
action-admit = { $name } aufnehmen
action-dismiss = { $name } ausschließen
action-name_helper = Konto { $name } berechtigen, Runden zu starten und Phasen vorzeitig zu beenden
action-set_pay_weight = Vergütungsgewicht von { $name } auf { $n } % setzen
action-create_task = Aufgabe { $task } erstellen
action-pause = { $task } pausieren
action-unpause = { $task } fortsetzen
action-cancel = { $task } vorzeitig beenden
action-void_round = Runde { $round } von { $task } annullieren
action-withhold_points = Punkte von { $name } in { $task } { $withheld ->
    [yes] einbehalten
   *[no] freigeben
  }
action-waive = Strafe für { $name } in { $task }, Runde { $round } erlassen
action-set_member = Ratsmitglied { $name } { $change } und Schwellenwert auf { $n } setzen
action-kind-admit = Nimmt einen Verbund auf
action-kind-dismiss = Schließt einen Verbund aus
action-kind-name_helper = Legt das Konto fest, das Runden startet und Phasen vorzeitig beendet
action-kind-set_pay_weight = Legt das Vergütungsgewicht eines Verbunds fest
action-kind-create_task = Erstellt eine Aufgabe
action-kind-pause = Pausiert eine Aufgabe
action-kind-unpause = Setzt eine Aufgabe fort
action-kind-cancel = Beendet eine Aufgabe vorzeitig
action-kind-void_round = Verwirft Modell und Punkte einer Runde
action-kind-withhold_points = Behält Punkte eines Verbunds ein oder gibt sie frei
action-kind-waive = Erlässt eine Strafe
action-kind-set_member = Ändert die Besetzung des Rats
action-status-waiting = Wartet auf Signaturen
action-status-sending = Wird gesendet
action-status-executed = Ausgeführt
action-status-refused = Abgelehnt
action-status-expired = Abgelaufen
action-status-obsolete = Hinfällig

## models/card.html

summary-model-not-validated = <strong>Dieses Modell wurde nicht validiert.</strong>
summary-model-withdrawn = Es beruht auf Datensätzen, deren Einwilligung widerrufen wurde.
research-only = Nur für die Forschung, nicht für den klinischen Einsatz.
model-card = Modellkarte
purpose = Zweck
components = Bestandteile
components-value = { $base } mit { $size } trainierten Gewichten ({ $method })
rounds-of-task = { $n ->
        [one] 1 finale Runde
       *[other] { $n } finale Runden
    } von { $task }, zuletzt am { $time }
aggregation-rule = Aggregationsregel
limitations = Einschränkungen
contributions = Beiträge der Verbünde
contributions-hint = in den Runden dieses Modells; Anzahl der Kliniken und Datensätze laut Selbstauskunft
total-effect = Gesamte Loss-Senkung: { $effect } Nats
records-probes = Auf den Prüfdatensätzen
records-heldout = Auf den zurückgehaltenen Datensätzen der Voter
records-withheld = zum Datenschutz nicht genannt
limitation-not_scored = Die Aufgabe hat keine Prüfdatensätze. Niemand hat ihre Vorschläge bewertet, und sie übersteht keinen unehrlichen Verbund.
download = Download
download-adapter = Gewichte ({ $size })
download-spec = Aufgabenspezifikation
download-report = Bericht
how-to-export = Laden Sie diese Dateien in einen Ordner und führen Sie diesen Befehl aus, um das Modell für andere Werkzeuge zu exportieren.
metric = Metrik
how-to-use = Laden Sie diese Dateien in einen Ordner und führen Sie diesen Befehl aus, um mit dem Modell zu chatten. <code>collegium export</code> exportiert es für andere Werkzeuge.
checksum-hint = Zur Prüfung der Gewichte muss <code>sha256sum</code> Folgendes ausgeben:
base-model-digest = Hash des Basismodells
lineage = Herkunft
limitation-reports_unchecked = Die Angaben der Verbünde zu ihren Daten sind nicht überprüft.
limitation-no_clinical_validation = Das Modell wurde nicht im klinischen Einsatz geprüft.
limitation-aggregates_unchecked = Der Hub hat nicht jede Runde dieses Modells nachgerechnet. Lassen Sie es von einem Validator prüfen.
limitation-no_differential_privacy = Die Aufgabe hat keine Differential Privacy; das Modell kann daher Datensätze preisgeben.
limitation-reports_missing = Die Trainingsberichte einiger Verbünde sind nicht lesbar.
limitation-not_validated = Kein Verbund hat das Modell an seinen Testpersonen validiert.

## Validation

summary-model-validated = <strong>{ $metric } ({ $interval }) bei { $n } Testpersonen.</strong>
summary-model-better = Es ordnet Personen besser als der Zufall ({ $baseline }).
summary-model-not-better = Es ist nicht eindeutig besser als der Zufall ({ $baseline }).
summary-model-risks = Es sagt im Mittel ein Risiko von { $predicted } voraus; beobachtet wurden { $observed }.
summary-trivial-better = Es ist besser als die triviale Antwort ({ $metric } { $baseline }).
summary-trivial-not-clearly-better = <strong>Das Modell ist nicht eindeutig besser als die triviale Antwort</strong> ({ $metric } { $baseline }).
summary-trivial-no-better = <strong>Das Modell ist nicht besser als die triviale Antwort</strong> ({ $metric } { $baseline }).
summary-base-better = Es ist besser als das Basismodell ({ $metric } { $baseline }).
summary-base-not-clearly-better = <strong>Das Modell ist nicht eindeutig besser als das Basismodell</strong> ({ $metric } { $baseline }).
summary-base-no-better = <strong>Das Modell ist nicht besser als das Basismodell</strong> ({ $metric } { $baseline }).
summary-model-without = Ohne { $network }, den Verbund mit dem größten Einfluss: { $metric } { $value }.
summary-model-left-out = <strong>Der Bericht von { $network } zählt nicht, weil ihm die meisten Verbünde widersprechen.</strong> Mit ihm: { $metric } { $value }.
summary-model-unresolved = <strong>Die Berichte der Verbünde widersprechen sich, und keine Mehrheit zeigt, wer recht hat.</strong> Das Intervall umfasst die Werte beider Seiten.
summary-model-too-few = <strong>Zu wenige Testpersonen oder Ereignisse für ein Ergebnis.</strong> Weitere Kliniken können allein zur Validierung beitreten.
study-report = Studienbericht (englisch)
validation = Validierung
validation-sites = Kliniken: { $n }, davon nur validierend: { $external }
validation-untested = Mit zu wenigen Testpersonen, um welche zu melden: { $n }
validation-hint = Laut den Verbünden, an Personen, deren Daten weder dem Training noch den Abstimmungen dienten.
validation-noise = Anzahlen und Metriken (≈) enthalten Rauschen für Differential Privacy; die Intervalle berücksichtigen es.
validation-pending = Die Verbünde validieren das letzte Modell, wenn die Aufgabe endet. Ein Operator kann das auch mit <code>{ $command }</code> starten.
validation-unfunded = Die Kliniken können die Modelle dieser Aufgabe nicht validieren, weil ihr Privacy-Budget keine Validierung vorsieht.
validation-missing = <strong>Noch keine Ergebnisse von { $names }.</strong> Die Nodes validieren von selbst, wenn die Aufgabe endet; das dauert eine Weile. Kommt nichts an, führt ein Operator <code>{ $command }</code> aus.
validation-missed = <strong>Keine Ergebnisse von { $names }.</strong>
validation-absent-no-reply = Kliniken ohne Antwort: { $n }.
validation-absent-failed = Kliniken mit fehlgeschlagener Validierung: { $n }.
validation-absent-refused = Kliniken, die abgelehnt haben: { $n }.
validation-absent-outlier = Kliniken, die nicht zählen, weil ihnen die meisten anderen ihres Verbunds widersprechen: { $n }.
validation-repeat = Sie gehören zu { $names }. Ein Operator fragt sie mit <code>{ $command }</code> erneut an.
validated = validiert
disputed = umstritten
same-risk-for-all = Baseline: ein Risiko für alle
trivial-prediction = Baseline: die triviale Vorhersage
by-site = Nach Verbund und Klinik
by-site-hint = nur Kliniken, die zustimmen, werden genannt
by-subgroup = Nach Subgruppe
subgroup = Subgruppe
overall = Gesamt
too-few = zu wenige Fälle
hidden-by-noise = vom Rauschen verdeckt
forest-hint = Balken sind 95-%-Konfidenzintervalle. Die Personen einer Zeile zählen zum Gesamtwert, den die gestrichelte Linie markiert, auch wenn sie für einen eigenen Wert zu wenige sind.
forest-ratio-hint = Bei beobachtet ÷ erwartet markiert sie 1; darüber unterschätzt das Modell das Risiko.
forest-disputed = † Die Berichte widersprechen sich. In der Zeile fehlt der, dem die meisten widersprechen, oder ihr Intervall umfasst beide Seiten.
forest-omitted = Weitere Zeilen in <code>validation.json</code>: { $n }.
plot-roc = ROC-Kurve
plot-roc-x = 1 − Spezifität
plot-roc-y = Sensitivität
plot-roc-hint = Ordnet es Personen richtig? Gestrichelt: Zufall.
plot-calibration = Kalibrierung
plot-calibration-x = Vorhergesagtes Risiko
plot-calibration-y = Beobachtetes Risiko
plot-calibration-hint = Stimmen die Risiken? Gestrichelt: ideale Kalibrierung.
plot-decision = Entscheidungskurve
plot-decision-x = Risikoschwelle
plot-decision-y = Nettonutzen
plot-decision-hint = Nützt es mehr, als alle (gestrichelt) oder niemanden (0) zu behandeln?
metric-accuracy = Genauigkeit
metric-brier = Brier-Score
metric-c_index = C-Index
metric-calibration_slope = Kalibrierungssteigung
metric-chrf = chrF
metric-exact_match = Exakte Übereinstimmung
metric-loss_nats = Loss
metric-mean_risk = Mittleres vorhergesagtes Risiko
metric-oe_ratio = Beobachtet ÷ erwartet
metric-perplexity = Perplexität
metric-perplexity_reduction = Rückgang der Perplexität
metric-precision = Präzision
metric-prevalence = Prävalenz
metric-recall = Sensitivität
metric-rouge_l = ROUGE-L
metric-supported_numbers = Zahlen, die in Referenz oder Prompt stehen
metric-truncated = Token-Limit erreicht
metric-valid_json = Gültiges JSON
metric-hint-c_index = Zufall ist 0,5
metric-hint-auroc = Zufall ist 0,5
metric-hint-accuracy = perfekt ist 1
metric-hint-perplexity = niedriger ist besser
metric-hint-perplexity_reduction = höher ist besser
metric-hint-brier = niedriger ist besser
metric-hint-loss_nats = niedriger ist besser
metric-hint-mae = niedriger ist besser
metric-hint-rmse = niedriger ist besser
metric-hint-calibration_slope = ideal ist 1
metric-hint-oe_ratio = ideal ist 1

## models/list.html

summary-models = Jede finale Runde ergibt ein Modell, das Sie herunterladen können.
summary-models-none = Noch keine Modelle. Das erste entsteht mit der ersten finalen Runde.
filter = Filtern
all-models = Alle Modelle
model = Modell
confidence-interval = 95-%-Konfidenzintervall
range = { $low } – { $high }
trained-by = Trainiert von
finished = Abgeschlossen
latest = Neuestes

## networks/enrolment.html

verify-keys = Schlüssel des Verbunds prüfen
verify-keys-call = <strong>Rufen Sie den Verbund an.</strong> Verwenden Sie die Nummer aus Ihrem Vertrag, nicht eine aus einer E-Mail zu diesem Antrag.
verify-keys-enter = <strong>Lassen Sie sich vom Operator die Prüfnummer vorlesen.</strong> <code>collegium node join</code> oder <code>init</code> hat sie als sechs Gruppen zu fünf Ziffern ausgegeben. Geben Sie sie unten ein.
group-n = Gruppe { $n }
verify-and-admit = Prüfen und Aufnahme entwerfen
refuse = Ablehnen …
applicant = Antragsteller
received = Eingegangen
flower-key = Öffentlicher Flower-Schlüssel
server-certificate = Serverzertifikat
summary-enrolment-pending = <strong>Rufen Sie den Verbund vor der Aufnahme an.</strong> Wer die Einladung abgefangen hat, könnte eigene Schlüssel eingereicht haben; der Anruf deckt das auf.
summary-enrolment-approved = <strong>Der Antrag wurde genehmigt.</strong> Der Verbund wird Mitglied, sobald der Rat signiert hat.
summary-enrolment-refused = <strong>Der Antrag wurde abgelehnt:</strong> { $reason }
summary-enrolment-ended = <strong>Diese Mitgliedschaft ist beendet.</strong>

## networks/invite_created.html

invite-for = Einladung für { $name }
summary-invite-created = <strong>Laden Sie die Einladung jetzt herunter. Sie wird nur einmal angezeigt.</strong> Übermitteln Sie sie auf vertraulichem Weg. Sie läuft am { $until } ab.
download-invite = Einladung herunterladen
invite-next-step = Der Operator des Verbunds führt diesen Befehl aus, eine einzelne Klinik stattdessen <code>collegium node join</code>. Danach erscheint der Beitrittsantrag in Ihrer Übersicht.

## networks/invite.html

summary-invite = Eine Einladung ist eine Datei, mit der ein Verbund den Beitritt beantragen kann. Über die Aufnahme entscheiden weiterhin Sie und der Rat.
new-group = Keiner (neue Gruppe)
create-invite = Einladung erstellen
network-name = Name des Verbunds
allowed-characters = Buchstaben A–Z, Ziffern, Leerzeichen, Punkte und Bindestriche.
group-hint = Verbünde einer Gruppe teilen sich einen Sitz und ihre Punkte. Der Eigentümer der Gruppe muss zuvor mit <code>collegium node group --consent</code> zustimmen.

## networks/list.html

summary-networks = <strong>Dem Konsortium { $n ->
        [one] gehört 1 Verbund
       *[other] gehören { $n } Verbünde
    } an.</strong>
summary-networks-none = <strong>Noch keine Mitglieder.</strong>
summary-networks-unhealthy = { $n ->
        [one] 1 Verbund hat
       *[other] { $n } Verbünde haben
    } Probleme.
summary-networks-pending = { $n ->
        [one] 1 Beitrittsantrag ist
       *[other] { $n } Beitrittsanträge sind
    } offen.
pending-enrolments = Offene Beitrittsanträge
open-invites = Offene Einladungen
withdraw-invite = Zurückziehen …
members = Mitglieder
version = Version
version-incompatible = Passt nicht zum Hub
certificate-expires = Zertifikat gültig bis
connected-of = { $n } von { $total } verbunden

## networks/network.html

summary-network-dismissed = <strong>Dieser Verbund wurde ausgeschlossen.</strong> Er behält seine Punkte.
summary-network-member = Mitglied seit { $time }. Seine Kliniken sind für andere Verbünde nicht sichtbar.
summary-network-no-status = <strong>Es wurde noch kein Status der Kliniken gemeldet.</strong> Ein laufender Node meldet ihn automatisch, sofern das nicht deaktiviert ist.
summary-network-connected = <strong>{ $n ->
        [one] Die Klinik ist
       *[other] Alle { $n } Kliniken sind
    } verbunden.</strong> Die Seite jeder Aufgabe zeigt, welche dafür bereit sind.
summary-network-silent = <strong>Kein Kontakt seit { $time }.</strong> Der folgende Status stammt von diesem Zeitpunkt.
summary-network-site = <strong>{ $n } von { $total } Kliniken { $n ->
        [one] meldet
       *[other] melden
    } ein Problem.</strong>
summary-network-certificate_expiring = <strong>Ein Zertifikat läuft am { $time } ab.</strong> Danach verlieren die Kliniken die Verbindung.
report-withdrawal = Widerruf einer Einwilligung melden
dismiss = Ausschließen …
reported-at = vom Verbund gemeldet am { $time }
data-egress = Ausgehende Daten
data-egress-hint = aus den Egress-Logs der Kliniken
data-sent = Gesendete Daten
hospital = Klinik
with-noise = { $n } mit Rauschen
last-on = zuletzt am { $time }
no-guarantee = keine Garantie
hospital-budget = bis zu { $used } von { $max } insgesamt
no-egress-summary = Noch hat keine Klinik eine Zusammenfassung geteilt. Das vollständige Log bleibt in der Klinik; mit <code>share_egress_summary</code> in ihrer Richtlinie teilt sie eine Zusammenfassung.
recent-rounds = Letzte Runden
tasks-and-points = Aufgaben und Punkte
total-points = { $points } insgesamt
keys = Schlüssel und Zertifikate
admitted = Aufgenommen
pay-weight = Vergütungsgewicht
pay-weight-percent = Vergütungsgewicht in Prozent
set-pay-weight = Vergütungsgewicht ändern …
same-group-as = Gleiche Gruppe wie
how-to-renew = Führen Sie diesen Befehl auf dem Server des Verbunds aus und starten Sie den Node neu:
node-address = Node-Adresse
signing-key = Signaturschlüssel
group = Gruppe
site-fix-not_connected = Führen Sie in der Klinik <code>collegium hospital doctor</code> aus, um die Ursache zu finden.
site-fix-server_unreachable = Führen Sie auf dem Server des Verbunds <code>collegium node doctor</code> aus, um die Ursache zu finden.
site-fix-paused = Nur die Klinik kann den Betrieb wieder aufnehmen.
site-fix-policy_refused = <code>collegium node status</code> auf dem Server des Verbunds zeigt die betreffende Regel.
site-fix-model_missing = Laden Sie es in der Klinik mit <code>collegium hospital fetch-model</code> herunter.
site-fix-failed = <code>collegium hospital doctor</code> führt in der Klinik einen kleinen Testlauf aus.
site-fix-certificate_expiring = Senden Sie der Klinik eine neue Einladung für <code>collegium hospital renew</code>.
egress-update = { $n ->
        [one] 1 Modell-Update
       *[other] { $n } Modell-Updates
    }
egress-metrics = { $n ->
        [one] 1 Satz
       *[other] { $n } Sätze
    } Metriken
egress-scores = { $n ->
        [one] 1 Satz
       *[other] { $n } Sätze
    } Scores
egress-refusal = { $n ->
        [one] 1 Ablehnung
       *[other] { $n } Ablehnungen
    }
egress-failure = { $n ->
        [one] 1 Fehlermeldung
       *[other] { $n } Fehlermeldungen
    }

## networks/macros.html

health-dismissed = Ausgeschlossen
connected = Verbunden
health-member = Mitglied
health-silent = Kein Kontakt
health-site = { $n ->
        [one] 1 Klinik
       *[other] { $n } Kliniken
    } mit Problemen
health-certificate_expiring = Zertifikat läuft bald ab

## withdrawals/remedy.html

summary-remedy = Durch das Erfassen wird kein Modell gelöscht. Eine laufende Aufgabe läuft weiter, bis der Rat sie beendet.
save = Speichern
remedy = Maßnahme
next-task = Folgeaufgabe
next-task-hint = Wählen Sie „Keine“, wenn die Modelle beibehalten werden.
remedy-option-continued = Mit dem letzten nicht betroffenen Modell fortgesetzt
remedy-option-retrained = Ohne die Datensätze neu trainiert
remedy-option-kept = Modelle beibehalten, Begründung siehe unten

## withdrawals/new.html

summary-report-withdrawal = Die Klinik ermittelt, in welchen Runden die Datensätze verwendet wurden, und der Hub bestimmt die betroffenen Modelle. Über die betroffene Person erfährt der Hub nichts.
submit-report = Meldung senden
withdraw-first = Führen Sie zuerst diesen Befehl in der Klinik aus. Er schließt die Datensätze von jeder weiteren Verwendung aus und gibt die Werte für dieses Formular aus:
first-round = Erste Runde

## withdrawals/withdrawal.html

summary-withdrawal = <strong>{ $n ->
        [one] 1 Modell ist
       *[other] { $n } Modelle sind
    } von den widerrufenen Datensätzen betroffen.</strong>
summary-withdrawal-none = <strong>Kein Vorschlag, der mit den widerrufenen Datensätzen trainiert wurde, wurde angenommen.</strong>
published-proposals = Veröffentlichte Vorschläge
published-proposals-stay = Die Vorschläge des Verbunds in diesen Runden wurden möglicherweise mit den Datensätzen trainiert. Jedes Mitglied kann die angenommenen und alle daraus berechneten Aggregate weiterhin herunterladen. Die übrigen löscht der Hub nach der Einspruchsfrist.
impact = Auswirkungen
last-unaffected-model = Letztes nicht betroffenes Modell
only-initial-adapter = Nur das initiale Modell der Aufgabe
continue-hint = Mit dem letzten Modell fortsetzen, das nicht mit den Datensätzen trainiert wurde.
draft-follow-up = Folgeaufgabe entwerfen
retrain-hint = Von Beginn an neu trainieren. Die Klinik schließt die Datensätze aus.
draft-retraining = Neues Training entwerfen
record-remedy-hint = Erfassen Sie anschließend die Maßnahme. Sie erscheint in den Compliance-Berichten dieser Modelle.
record-remedy = Maßnahme erfassen

## settings/tokens.html

summary-tokens-expiring = <strong>Ablauf innerhalb von 30 Tagen: { $names }.</strong>
summary-tokens = <strong>Keines dieser API-Token läuft innerhalb von 30 Tagen ab.</strong> Anwendungen und die Kommandozeile authentifizieren sich damit.
new-token = Neues API-Token
created-by = Erstellt von
expires = Gültig bis
row-actions = Aktionen
limited-operations = beschränkt auf { $n ->
        [one] 1 Operation
       *[other] { $n } Operationen
    }
rotate = Rotieren …
revoke = Widerrufen …

## settings/account.html

passkeys = Passkeys
passkey-name = Name des Passkeys, z. B. „Laptop“
add-passkey = Passkey hinzufügen
sign-in-first = Um einen Passkey hinzuzufügen, melden Sie sich zuerst ab und erneut an.
summary-account-token = Sie sind mit einem API-Token angemeldet. Für einen Passkey muss ein Administrator Sie als Benutzer anlegen.
summary-account-provider = Sie verwenden Single Sign-on. Ihr Identity Provider bestimmt Ihre Rolle.
summary-account-impossible = Passkeys erfordern einen Hub mit Domainnamen und HTTPS. Verwenden Sie auf diesem Hub Anmeldelinks.
summary-account-passkeys = <strong>Sie haben { $n ->
        [one] 1 Passkey
       *[other] { $n } Passkeys
    }.</strong> Ein zweiter auf einem anderen Gerät hilft bei Verlust.
summary-account-none = <strong>Fügen Sie jetzt einen Passkey hinzu.</strong> Ohne Passkey benötigen Sie für jede Anmeldung einen neuen Link.

## settings/layout.html

tab-users = Benutzer
tab-tokens = API-Token

## settings/new_token.html

summary-new-token = Erstellen Sie ein API-Token pro Anwendung. Ratsmitglieder benötigen ein Token mit der Rolle Auditor.
create-token = Token erstellen
valid-for = Gültigkeit

## settings/new_user.html

summary-new-user = Sie erhalten einen Link, über den der Benutzer einen Passkey registriert. Benutzer mit Single Sign-on müssen nicht angelegt werden.
add = Hinzufügen
user-name-hint = Verwenden Sie lateinische Buchstaben. Dieser Name erscheint im Audit-Log.

## settings/macros.html

operator-of = Operator von { $name }
role-option-auditor = Auditor: darf alles lesen
role-option-admin = Administrator: verwaltet das Konsortium

## settings/users.html

summary-users = <strong>{ $n } Benutzer, davon { $admins ->
        [one] 1 Administrator
       *[other] { $admins } Administratoren
    }.</strong>
summary-users-none = <strong>Noch keine Benutzer.</strong> Legen Sie Benutzer an, damit das Audit-Log Vorgänge einzelnen Personen zuordnen kann.
add-user = Benutzer hinzufügen
sign-in-method = Anmeldemethode
last-seen = Zuletzt aktiv
single-sign-on = Single Sign-on
passkey-named = Passkey „{ $name }“
no-passkey = Noch kein Passkey
new-link = Neuer Anmeldelink
remove = Entfernen …
show-more = Weitere anzeigen
provider-groups = Gruppen des Identity Providers
provider-groups-hint = die erste passende Gruppe bestimmt die Rolle

## settings/secret.html

summary-secret-link = <strong>Dieser Link funktioniert einmal und läuft in 15 Minuten ab.</strong> Übermitteln Sie ihn auf vertraulichem Weg.
summary-secret-token = <strong>Kopieren Sie das API-Token jetzt. Es wird nur einmal angezeigt.</strong>

## sign_in/confirm.html

summary-sign-in-link = Dies ist ein einmaliger Anmeldelink. Fahren Sie nur fort, wenn Sie ihn erwartet haben.
link-account = Konto
link-replaces-session = Falls Sie in diesem Browser bereits angemeldet sind, ersetzt dieses Konto das aktuelle.

## sign_in/resubmit.html

session-expired = Ihre Sitzung ist abgelaufen
summary-resubmit = <strong>Ihre Eingaben bleiben erhalten.</strong> Melden Sie sich an, kehren Sie zu diesem Tab zurück und senden Sie das Formular erneut.
resubmit = Erneut senden

## sign_in/login.html

sign-in = Anmelden
summary-sign-in = Föderiertes Lernen für Klinikverbünde. Patientendaten bleiben in den Kliniken.
sign-in-sso = Mit SSO anmelden
passkey-failed = Der Browser hat keinen Passkey bereitgestellt. Versuchen Sie es erneut.
sign-in-passkey = Mit Passkey anmelden
other-sign-in-options = Weitere Anmeldeoptionen
sign-in-link-hint = Bitten Sie einen Administrator um einen Anmeldelink oder führen Sie diesen Befehl auf dem Hub-Server aus:
api-token = API-Token

## sign_in/redirect.html

continue = Weiter
summary-signed-in = Sie sind angemeldet.
summary-to-provider = Sie werden zu Ihrem Identity Provider weitergeleitet.

## tasks/approval.html

your-commitment = Was die Teilnahme bedeutet
workload = Aufwand
workload-value = Bis zu { $rounds ->
        [one] 1 Runde
       *[other] { $rounds } Runden
    }. Werden Sie ausgelost, haben Sie bis zu { $training } für das Training und { $scoring } für die Bewertung.
data-used = Verwendete Daten
data-used-value = Jede Klinik trainiert pro Runde mit bis zu { $n } ihrer Datensätze.
data-used-votes = Zurückgehaltene Datensätze dienen der Bewertung fremder Vorschläge.
data-egress-value = Pro Runde: ein Modell-Update von { $size } für Ihren gesamten Verbund, Trainingsmetriken und Scores. Ein Update kann Informationen über die Datensätze preisgeben; Differential Privacy begrenzt das, und die Richtlinie einer Klinik kann sie verlangen.
approved-so-far = Bisher { $n ->
        [one] hat 1 Verbund
       *[other] haben { $n } Verbünde
    } zugestimmt.
decision = Entscheidung
how-to-revoke = Um Ihre Zustimmung zu widerrufen, führen Sie diesen Befehl auf dem Server Ihres Verbunds aus:
how-to-approve = Um zuzustimmen, führen Sie diesen Befehl auf dem Server Ihres Verbunds aus. Er fragt Ihre Kliniken ab, zeigt die Bedingungen und signiert mit dem Schlüssel Ihres Verbunds, der den Server nie verlässt. Jede Klinik muss der Aufgabe außerdem in ihrer Konsole oder mit <code>collegium hospital approve</code> zustimmen. Bei einer einzelnen Klinik genügt das meist, und dieser Befehl entfällt. Eine Aufgabe ohne Differential Privacy braucht vorher <code>collegium hospital waive NAME</code>. Diese Seite aktualisiert sich automatisch.
decline-reason = Grund der Ablehnung
decline-hint = Sichtbar für Administratoren und Auditoren des Konsortiums, nicht für andere Verbünde.
decline = Ablehnen
summary-approval-requested = <strong>Ihre Kliniken würden ein Modell mit ihren Datensätzen trainieren und Vorschläge anderer Verbünde bewerten.</strong> Keine Datensätze verlassen die Kliniken.
summary-approval-approved = <strong>Ihr Verbund hat dieser Aufgabe zugestimmt.</strong>
summary-approval-signing = <strong>Ihr Verbund hat der Aufgabe zugestimmt.</strong> Sein Node signiert, sobald die Kliniken bereit sind.
summary-approval-declined = <strong>Sie haben diese Aufgabe abgelehnt.</strong> Sie können später noch zustimmen.
summary-approval-over = <strong>Diese Aufgabe ist beendet.</strong> Es ist nichts zu tun.

## tasks/fault.html

fault-details = Details zum Verstoß
observed = Vom Hub festgestellt
explanation = Erklärung des Verbunds
history = Vorgeschichte
earlier-faults = { $n ->
        [one] 1 früherer Verstoß
       *[other] { $n } frühere Verstöße
    }.
no-earlier-faults = Keine früheren Verstöße.
ruling = Entscheidung
ruling-by = Bestätigt von { $who }: { $text }
waive = Strafe erlassen …
uphold = Verstoß bestätigen …
summary-fault-no-fine = <strong>Es fällt keine Strafe an,</strong> da diese Aufgabe keine Sicherheitsleistung vorsieht. Der Verstoß bleibt vermerkt.
summary-fault-unbooked = <strong>Die Strafe ist noch nicht gebucht.</strong> Danach kann der Rat sie erlassen.
summary-fault-open = <strong>Von der Sicherheitsleistung werden { $amount } einbehalten.</strong> Ohne Erlass durch den Rat verfällt der Betrag am { $until }.
summary-fault-waived = <strong>Der Rat hat die Strafe von { $amount } erlassen.</strong>
summary-fault-lost = <strong>Von der Sicherheitsleistung sind { $amount } verfallen.</strong> Die Einspruchsfrist endete am { $until }.

## tasks/list.html

summary-tasks-none = Noch keine Aufgaben. Eine Aufgabe legt fest, was die Verbünde zu welchen Bedingungen trainieren.
summary-tasks-running = <strong>{ $n ->
        [one] 1 Aufgabe läuft
       *[other] { $n } Aufgaben laufen
    }.</strong>
summary-tasks-waiting = { $n ->
        [one] 1 Aufgabe ist pausiert oder wartet
       *[other] { $n } Aufgaben sind pausiert oder warten
    }.
summary-tasks-over = { $n ->
        [one] 1 Aufgabe ist
       *[other] { $n } Aufgaben sind
    } beendet.
status = Status
all = Alle
task = Aufgabe
rounds-completed = Abgeschlossene Runden
approvals = Zustimmungen
n-of = { $n } von { $total }
n-required = { $n } erforderlich

## tasks/upload.html

upload-task = Fertige Aufgabe hochladen
summary-upload = Wer eine Aufgabe verfasst, erstellt sie auf einem Rechner, der das Modell hat, mit <code>collegium submit task.toml --dry-run --out task</code>. Name, Zweck und Bedingungen wählen Sie im nächsten Schritt.
upload-folder = Ordner der Aufgabe
upload-folder-hint = Gesendet werden nur task.json, terms.json, der initiale Adapter und etwaige Prüfdatensätze. Hat die Aufgabe ein Plugin, legen Sie auch dessen Wheel in den Ordner.
upload = Hochladen
upload-busy = Wird hochgeladen …
upload-no-spec = <strong>Dieser Ordner enthält keine task.json.</strong> Wählen Sie den Ordner einer fertigen Aufgabe.
upload-failed = <strong>Das Hochladen ist fehlgeschlagen.</strong>

## tasks/new.html

summary-draft = Benennen Sie die Aufgabe und legen Sie ihre Bedingungen fest. Das Training beginnt erst, wenn der Rat signiert hat und die Verbünde zugestimmt haben.
starts-from = Diese Aufgabe baut auf einem früheren Modell auf. Jede Klinik muss dieses Modell akzeptieren, wenn sie der Aufgabe zustimmt.
name-hint = Buchstaben, Ziffern und Bindestriche. Für alle sichtbar.
purpose-hint = Jede Klinik liest ihn, bevor sie entscheidet.
task-template-hint = { $model }, mit { $size } trainierten Gewichten.
template-selected = Ausgewählt
template-settings-hint = Eine Vorlage legt das Modell, die Datensätze und die Trainingseinstellungen fest. Um sie zu ändern, laden Sie eine andere Aufgabe hoch.
remove-template = Vorlage entfernen …
available-data = Verfügbare Daten
held-out = Validierung
patients = Personen
events = Ereignisse
statistics-hint = Laut den Verbünden. Jede Klinik rundet ab und meldet für kleine Gruppen 0; mit Differential Privacy fügt sie stattdessen Rauschen (≈) hinzu.
statistics-missing = Verbünde, deren Zahlen noch ausstehen: { $n } von { $total }. Jeder Node fragt seine Kliniken und meldet die Zahlen, sobald sie entschieden haben.
statistics-asking = Fragt seine Kliniken
from-scratch = Keines (von Grund auf trainiert)
inputs = Eingaben
plugin = Plug-in
trainer = Trainer
workflow = Innerhalb eines Verbunds
workflow-fedavg = Der Server mittelt
workflow-cyclic = Zyklisch: Kliniken trainieren nacheinander
workflow-swarm = Schwarm: Kliniken mitteln abwechselnd
module-kind-embedding-classification = Klassifikation auf festen Embeddings
module-kind-forecasting = Zeitreihenprognose
module-kind-image-classification = Bildklassifikation
module-kind-tabular-classification = Klassifikation auf Tabellen
module-kind-tabular-regression = Regression auf Tabellen
module-kind-tabular-survival = Überlebenszeitanalyse
module-kind-text-classification = Textklassifikation
module-kind-token-classification = Token-Klassifikation
advanced-settings = Erweiterte Einstellungen
money-hint = Punkte werden aus einem Budget vergütet, und die Verbünde hinterlegen eine Sicherheitsleistung.
requested-nodes-hint = Jeder Verbund entscheidet selbst über die Teilnahme und kann jederzeit aussteigen. Auch nicht ausgewählte Verbünde können zustimmen.
back = Zurück
submit-to-council = Dem Rat vorlegen
draft-name = Name
draft-purpose = Zweck, in einem Satz
draft-task_template = Aufgabenvorlage
draft-kind = Art der Aufgabe
draft-labels = Labels
draft-epochs = Epochen pro Runde
epochs-value = { $n }; die Schritte sind eine Obergrenze
draft-inner_rounds = Innere Runden
draft-gradient_averaging = Gradientenmittelung
shared-noise-value = Der Server eines Verbunds sieht nur die verrauschte Summe jedes Schritts. Kliniken, die sich aufeinander verlassen, teilen sich dieses Rauschen.
gradient-averaging-value = Die Kliniken senden den Gradienten jedes Batches an den Server ihres Verbunds, was Datensätze offenlegen kann. Die Richtlinie jeder Klinik muss dies erlauben.
draft-rounds = Runden
draft-early_stopping_rounds = Early Stopping nach
draft-min_improvement = Mindestverbesserung
early-stopping-hint = Runden in Folge unter der Mindestverbesserung. 0 schaltet Early Stopping aus.
min-improvement-hint = Des Validierungs-Loss pro Runde, in Nats.
draft-proposers = Proposer pro Runde
draft-voters = Voter pro Runde
draft-min_seats = Mindestzahl Verbünde
draft-training_s = Frist für Training
draft-committing_s = Frist für Commit
draft-revealing_s = Frist für Reveal
draft-attesting_s = Frist für Attestierung
draft-appeal_s = Einspruchsfrist
draft-notice_s = Wartefrist für neue Verbünde
draft-enrolment_s = Anmeldefrist
draft-with_money = Vergütung und Sicherheitsleistung
draft-requested_nodes = Verbünde

## tasks/macros.html

pending = ausstehend
waiting-for = Sie wartet auf { $names }.
deadline-in = Frist endet in { $time }
deadline-passed = Frist abgelaufen
step-training = Training
step-voting = Abstimmung
step-done = Fertig
party-network = Der Verbund
failure-not_drawn = Sie endete vor der Auslosung der Rollen: Die Auslosung verfiel, oder der Rat hielt die Runde an.
failure-interrupted = Der Rat hielt sie an, indem er die Aufgabe pausierte oder eine frühere Runde annullierte.
failure-too_few_proposals = Sie brauchte { $needed } Vorschläge und erhielt { $count }. Keiner kam von { $names }.
failure-too_few_votes = Sie brauchte { $needed } Stimmen und erhielt { $count }. Keine kam von { $names }.
failure-undecided = Wegen fehlender Stimmen { $n ->
        [one] blieb der Vorschlag
       *[other] blieben die Vorschläge
    } von { $names } unentschieden.
failure-unscored = Zu wenige Voter konnten { $n ->
        [one] den Vorschlag
       *[other] die Vorschläge
    } von { $names } bewerten.
failure-refused = Die Voter lehnten { $n ->
        [one] den Vorschlag
       *[other] die Vorschläge
    } von { $names } ab, sodass zu wenige übrig blieben.
failure-disagreement = Keine Mehrheit der Voter hat dasselbe neue Modell berechnet.
failure-worse = Laut { $names } ist das neue Modell schlechter als das vorige, sodass zu wenige dafür stimmten.
not-validated = noch nicht validiert
terms-draw = Die Aufgabe hat { $rounds ->
        [one] 1 Runde
       *[other] { $rounds } Runden
    }. Pro Runde werden bis zu { $proposers } Proposer für das Training und bis zu { $voters } Voter für die Bewertung ausgelost. Die Auslosung ist für alle überprüfbar.
terms-early-stopping = Das Training stoppt vorzeitig, wenn der Validierungs-Loss in { $n ->
        [one] einer Runde
       *[other] { $n } Runden in Folge jeweils
    } um weniger als { $min } Nats sinkt.
terms-seats = Eine Runde erfordert { $seats } teilnehmende Verbünde. Verbünde derselben Gruppe zählen als einer.
terms-start = Keine Runde startet vor dem { $time }.
terms-enrolment = Die erste Runde wartet bis zu { $time } auf die Entscheidung aller Verbünde, sofern die Administration sie nicht startet.
terms-notice = Wartefrist für Verbünde, die später beitreten: { $time }
terms-dishonest = Eine Runde mit { $seats } Verbünden übersteht { $n ->
        [0] keinen unehrlichen Verbund
        [one] 1 unehrlichen Verbund
       *[other] { $n } unehrliche Verbünde
    }.
terms-dishonest-all = Nehmen alle { $seats } teil, übersteht sie { $n }.
terms-dishonest-more = Sind es mehr, können sie eine Runde blockieren oder bestimmen. Sind die ehrlichen Verbünde uneins, kann schon einer den Ausschlag geben oder die Aufgabe stoppen.
terms-time = Fristen: { $training } für das Training, { $scoring } für Bewertung und Commit, je { $revealing } für Öffnung und Reveal sowie { $attesting } für die Attestierung.
terms-unless-unscored = Eine private Aufgabe ohne Prüfdatensätze wird nicht bewertet und übersteht keinen.
terms-tolerance = Ein Vorschlag wird angenommen, sofern er das Modell laut den Votern nicht deutlich verschlechtert (Effekt unter { $limit } Nats) und höchstens viermal so lang ist wie das mittlere Update. Eine Runde wird verworfen, wenn das Aggregat der angenommenen Vorschläge das Modell laut den meisten Votern verschlechtert.
terms-noisy-votes = Ein Vorschlag wird angenommen, sofern der verrauschte Test der Voter an ihren zurückgehaltenen Personen keinen Schaden zeigt und er höchstens viermal so lang ist wie das mittlere Update.
terms-quality = Die Aufgabe pausiert, wenn die Verbünde ihre Arbeit gegenseitig ablehnen oder das Modell geschädigt ist oder bei der trivialen Antwort bleibt.
terms-points = Eine finale oder verworfene Runde vergibt bis zu 1.000 Punkte an ihre Proposer, im Verhältnis ihrer Vergütungsgewichte. Ein angenommener Vorschlag erhält seinen Anteil, ein mehrheitlich abgelehnter kostet ebenso viel. Wer als Voter eine Pflicht versäumt, verliert einen Anteil. Was ein Verbund misst, ändert seine Punkte in einer solchen Runde nicht. Eine abgebrochene Runde bringt niemandem Punkte und wird wiederholt.
terms-money = Punkte werden aus einem Budget vergütet. Jeder Verbund hinterlegt eine Sicherheitsleistung. Die Strafe beträgt davon 1 % für eine ausbleibende Antwort, 5 % für eine nicht offengelegte Stimme und 20 % für ein defektes Modell-Update.
terms-no-money = Die Aufgabe sieht keine Vergütung, Sicherheitsleistung oder Strafen vor.
terms-council = Der Rat kann die Aufgabe pausieren oder beenden. Er hat nach einer Runde { $time } Zeit, ihr Modell und ihre Punkte zu annullieren, und nach der Aufgabe ebenso lange, Punkte eines Verbunds einzubehalten. Ein Verbund kann jederzeit aussteigen.
terms-records = Patientendaten bleiben in den Kliniken. Modell-Updates, Trainingsmetriken, Scores und Signaturen verlassen sie.
example-caption = Synthetisches Beispiel. Das Modell lernt, den markierten Teil zu erzeugen.
training-objective = Trainingsziel
output = Ausgabe
survival-event = Ereignis
free-text = Freitext
base-model = Basismodell
steps-of = { $steps ->
        [one] 1 Schritt
       *[other] { $steps } Schritte
    } pro Klinik und Runde, Batch-Größe { $records }
no-spec = Dem Hub liegt die Spezifikation dieser Aufgabe nicht vor.
wait-decision = { $who } hat noch nicht entschieden.
wait-approval_expired = { $who } muss die Zustimmung erneuern.
wait-plugin_not_approved = { $who } hat das Plugin der Aufgabe nicht freigegeben.
wait-no_records = { $who } hat keine Datensätze für die Aufgabe registriert.
wait-model_missing = { $who } hat das Basismodell nicht heruntergeladen.
wait-statistics_only = { $who } hat weder Training noch Abstimmung erlaubt.
wait-outside_hours = { $who } erlaubt zu dieser Zeit keine Arbeit.
wait-server_unreachable = { $who } erreicht den eigenen Server nicht.
wait-policy_refused = { $who } hat eine Richtlinie, die diese Arbeit verbietet.
wait-failed = { $who } ist beim letzten Versuch gescheitert.
wait-paused = { $who } hat die Arbeit pausiert.
wait-too_many_aborts = { $who } muss die Aufgabe fortsetzen: Sie wurde nach mehreren abgebrochenen Runden in Folge automatisch pausiert.
wait-not_drawn = { $who } muss die Aufgabe fortsetzen: Sie wurde automatisch pausiert, weil eine Runde nicht rechtzeitig ausgelost wurde.
wait-work_refused = { $who } hat die Aufgabe pausiert, weil die Verbünde ihre Arbeit gegenseitig ablehnen.
wait-model_harmed = { $who } hat die Aufgabe pausiert, weil das Modell geschädigt ist.
wait-model_trivial = { $who } hat die Aufgabe pausiert, weil das Modell nicht nennenswert besser ist als die triviale Antwort.
wait-too_few_hospitals = { $who } hat zu wenige Kliniken, die bereit sind.
wait-too_few_networks = { $who } muss weitere Verbünde aufnehmen oder die Aufgabe beenden, weil zu wenige teilnehmen können.
wait-refused = { $who } hat abgelehnt.
wait-undelivered = { $who } hat das fertige Modell noch nicht erhalten.
wait-hospitals_refused = { $who } kann nicht teilnehmen, weil benötigte Kliniken abgelehnt haben.
wait-hospitals_not_ready = { $who } hat zugestimmt und wartet auf die eigenen Kliniken.
wait-notice_period = { $who } ist erst zu kurz Mitglied, um teilzunehmen.
wait-no_collateral = { $who } hat keine ausreichende Sicherheitsleistung hinterlegt.
wait-no_gas = { $who } kann die Transaktionen einer Runde nicht bezahlen.
wait-no_coordinator = { $who } kann keinen Koordinator für die Runde starten.
wait-overdue = { $who } ist mit dem nächsten Schritt im Verzug.
wait-scheduled = { $who } hat einen späteren Start festgelegt.
wait-not_connected = { $who } ist nicht erreichbar.
wait-working = { $who } arbeitet.
wait-since = Seit { $since } ({ $time })
party-hospital = Die Klinik
party-hub = Der Hub
party-chain = Die Blockchain
party-council = Der Rat
state-offered = Nicht entschieden
state-approved = Zugestimmt
state-refused = Abgelehnt
state-ready = Bereit
state-in_round = In Runde { $n }
state-finished = Abgeschlossen
state-blocked = Blockiert
state-since = Seit { $time }
hospitals-unnamed = { $n ->
    [one] Eine Klinik teilt ihren Status nicht
   *[other] { $n } Kliniken teilen ihren Status nicht
}
hospitals-hidden = Für andere Verbünde nicht sichtbar
stage-running = Läuft
stage-waiting = Wartet
stage-paused = Pausiert
stage-ending = Wird beendet
stage-cancelled = Vorzeitig beendet
stage-stopped_early = Automatisch gestoppt
stage-forged = Gefälschtes Modell
stage-expired = Abgelaufen
stage-finished = Abgeschlossen
phase-requested = Angefordert
phase-training = Training
phase-opening = Öffnung
phase-committing = Commit
phase-revealing = Reveal
phase-attesting = Attestierung
phase-final = Fertig
phase-rejected = Verworfen
phase-aborted = Abgebrochen
phase-hint-requested = Proposer und Voter werden ausgelost.
phase-hint-training = Die Proposer trainieren in ihren Kliniken. Jeder reicht einen versiegelten Vorschlag ein.
phase-hint-opening = Die versiegelten Vorschläge werden geöffnet. Fremde Vorschläge lassen sich jetzt nicht mehr kopieren.
phase-hint-committing = Die Voter bewerten jeden Vorschlag auf eigenen Datensätzen und geben ihre Stimmen verdeckt ab.
phase-hint-revealing = Die Voter legen ihre Stimmen offen.
phase-hint-attesting = Jeder Voter aggregiert die angenommenen Vorschläge selbst und attestiert das Ergebnis.
rule-weighted_mean = Mittelwert, gewichtet nach Größe der Verbünde
rule-mean = Mittelwert
rule-closest_majority = Ähnlichste Mehrheit (robust; nur für ähnliche Verbünde)
rule-coordinate_median = Koordinatenweiser Median (robust gegen Ausreißer)
rule-trimmed_mean = Getrimmter Mittelwert
missed-training = { $name } hat keinen Vorschlag eingereicht.
missed-opening = Der Vorschlag von { $name } wurde nicht geöffnet.
missed-committing = { $name } hat nicht abgestimmt.
missed-revealing = { $name } hat seine Stimme nicht offengelegt.
missed-attesting = { $name } hat nicht über das neue Modell abgestimmt.
missed-because-unknown = Der Grund ist unbekannt.
missed-because-not_connected = Der Node ist nicht mit dem Hub verbunden.
missed-because-no_reply = Der Node hat auf die Anfrage nicht geantwortet.
missed-because-node_failed = Im Node ist ein Fehler aufgetreten.
missed-because-inner_failed = Der Job ist innerhalb des Verbunds fehlgeschlagen.
missed-because-hospitals_unavailable = Der Server war nicht erreichbar, oder zu wenige Kliniken konnten arbeiten.
missed-because-too_late = Die Kliniken wurden nicht rechtzeitig fertig.
missed-because-policy_refused = Die Richtlinie einer Klinik hat den Job abgelehnt.
missed-because-not_approved = Der Verbund hat seine Zustimmung widerrufen.
missed-because-incompatible_version = Die Versionen von Node und Hub passen nicht zusammen.
missed-because-aggregate_mismatch = Der Node meldet, dass das Modell einer früheren Runde gefälscht ist.
missed-because-chain_unavailable = Der Node erreicht die Blockchain nicht.
missed-because-hub_unavailable = Der Node konnte keine Artefakte mit dem Hub austauschen. Die Ursache kann beim Hub liegen.
missed-because-wrong_key = Der Node signiert nicht mit dem registrierten Schlüssel.
missed-because-signer_unavailable = Der Signaturdienst antwortet nicht.
missed-because-reply_rejected = Die Antwort wurde als ungültig abgewiesen.
missed-because-refused = Der Node hat die Anfrage abgelehnt.
fault-silent = { $name } hat nicht geantwortet
fault-unrevealed = { $name } hat seine Stimme nicht offengelegt
fault-broken = { $name } hat ein defektes Modell-Update eingereicht

## tasks/processing_record.html

summary-processing-record = <strong>{ $n ->
        [one] 1 Verbund nimmt
       *[other] { $n } Verbünde nehmen
    } an dieser Aufgabe teil. Patientendaten bleiben in den Kliniken.</strong> Dieser Bericht enthält die Angaben nach Art. 30 DSGVO, die dem Hub vorliegen (Stand: { $time }).
processing = Verarbeitungstätigkeit
description = Beschreibung
processing-description = Kliniken trainieren auf eigenen Rechnern das Sprachmodell { $model } weiter ({ $method }). Die Vorschläge der Verbünde werden bewertet und aggregiert.
records-labelled-text = Texte mit je einem dieser Labels: { $labels }.
records-columns = Datensätze mit diesen Spalten: { $columns }.
processing-description-module = Föderiertes Training eines Modells ({ $kind }). Die Datensätze bleiben in den Kliniken.
records-note = Freitexte, die das Modell vollständig lernt.
records-conversation = Prompts oder Dialoge mit je einer ausformulierten Antwort.
period = Zeitraum
period-over = Vom { $begin } bis { $end }.
period-open = Seit { $begin } (laufend).
participants = Teilnehmer
self-reported = Anzahl der Kliniken und Datensätze laut Selbstauskunft
hospitals = Kliniken
records = Datensätze
type = Art
count = Anzahl
size = Größe
recipients = Empfänger
measures = Technische Maßnahmen
retention = Aufbewahrung
retention-unnamed = Artefakte, auf die keine Runde verweist, werden nach { $n ->
        [one] 1 Tag
       *[other] { $n } Tagen
    } gelöscht.
to-be-completed = Vom Verantwortlichen zu ergänzen
to-be-completed-hint = dem Hub nicht bekannt
transfer-adapter = Modell-Updates
transfer-report = Trainingsberichte
transfer-vote = Stimmen
transfer-attestation = Attestierungen
recipient-hub = der Betreiber des Hubs
recipient-token_holders = alle Verbünde und alle mit Zugriff auf den Hub
recipient-chain_readers = alle mit Lesezugriff auf die Blockchain
measure-records_stay_in_hospitals = Datensätze werden nur in der Klinik gelesen, die sie speichert.
measure-approval_by_each_network = Jeder Verbund stimmt der Aufgabe mit seinem eigenen Schlüssel zu.
measure-council_signs_actions = Die Aufnahme von Verbünden und das Erstellen von Aufgaben erfordern die Signaturen des Rats.
measure-signed_messages = Alles, was ein Verbund einreicht, ist signiert.
measure-artifacts_checked_by_digest = Jedes Artefakt wird anhand seines Hashs geprüft.
measure-proposals_scored_by_vote = Andere Verbünde bewerten jeden Vorschlag, bevor er angenommen wird.
measure-access_by_role = Der Zugriff auf den Hub ist rollenbasiert.
measure-audit_log_anchored = Das Audit-Log wird auf der Blockchain verankert.
measure-tls = Verbindungen zum Hub sind mit TLS verschlüsselt.
measure-single_sign_on = Benutzer melden sich per Single Sign-on an.
retention-named_artifacts_kept = Der Hub bewahrt angenommene Vorschläge, Berichte und Modelle unbefristet auf. Andere Vorschläge löscht er nach der Einspruchsfrist der Aufgabe.
retention-audit_log_kept = Der Hub bewahrt sein Audit-Log unbefristet auf.
retention-chain_not_erasable = Scores, Hashes und Signaturen auf der Blockchain können nicht gelöscht werden.
controller-field-controllers = Verantwortliche und ihre Kontaktdaten
controller-field-data_protection_officer = Datenschutzbeauftragte
controller-field-purpose = Zweck
controller-field-legal_basis = Rechtsgrundlage
controller-field-data_subjects = Kategorien betroffener Personen
controller-field-personal_data_categories = Kategorien personenbezogener Daten
controller-field-processors = Auftragsverarbeiter
controller-field-third_countries = Übermittlungen in Drittländer
controller-field-erasure_at_hospitals = Löschfristen in den Kliniken
controller-field-organisational_measures = Organisatorische Maßnahmen

## tasks/quality.html

quality-title = Wird das Modell besser?
summary-quality = <strong>{ $metric } { $source }.</strong>
summary-quality-partial = Verbünde, die berichtet haben: { $n } von { $total }.
quality-source-validation = an den Testpersonen der Kliniken
quality-source-probes = auf den Prüfdatensätzen
quality-source-heldout = auf den zurückgehaltenen Datensätzen der Voter
quality-source-votes = in den Abstimmungen der Verbünde
quality-interval = 95-%-Intervall { $range }
quality-curve = { $metric } pro Runde
quality-start = Start
quality-hint-probes = Schattiert: das 95-%-Intervall. Die Prüfdatensätze sind öffentlich.
quality-hint-heldout = Schattiert: das 95-%-Intervall. Jeder Punkt ist der Median der Verbünde auf ihren zurückgehaltenen Datensätzen.
quality-hint-votes = Wie viel weniger die Datensätze der Voter das Modell überraschen als zu Beginn. Schattiert: die Spanne der Voter.
quality-hint-validation = Die Metrik der Aufgabe folgt, wenn die Kliniken das letzte Modell validieren.
quality-none-private = Es gibt keine Kurve, weil diese private Aufgabe weder Prüfdatensätze noch verrauschte Abstimmungen hat.
quality-none-forged = Es gibt keine Kurve, weil das erste Modell gefälscht ist.
quality-none-no-round = Es gibt keine Kurve, weil noch keine Runde bewertet wurde.
quality-none-no-model = Es gibt keine Kurve, weil keine Runde ein gültiges Modell ergeben hat.
quality-none-no-metric = Es gibt keine Kurve, weil kein Voter eine Metrik gemeldet hat.
quality-hint-noise = Die Punkte enthalten Privacy-Rauschen, das im Intervall berücksichtigt ist.
quality-trivial = triviale Antwort: { $value }
quality-rejected = verworfene Runde
alert-work_refused = Nach Runde { $round } lehnen die Verbünde ihre Arbeit gegenseitig ab.
alert-model_harmed = Nach Runde { $round } ist das Modell geschädigt.
alert-model_trivial = Nach Runde { $round } ist das Modell nicht nennenswert besser als die triviale Antwort.
alert-earlier = { $round ->
    [0] Zu Beginn: { $metric }.
   *[other] Nach Runde { $round }: { $metric }.
}
alert-advice-work_refused = Prüfen Sie, ob alle Kliniken Labels und Einheiten gleich codieren und ob ein Verbund seine Updates manipuliert.
alert-advice-model_harmed = Prüfen Sie, ob ein Verbund vertauschte Labels oder andere Einheiten hat und ob die Lernrate zu hoch ist.
alert-advice-model_trivial = Prüfen Sie, ob alle Kliniken die Labels gleich codieren, ob die Eingaben das Ziel vorhersagen und ob es genug Personen für das Privacy-Rauschen gibt.
alert-options = Die Aufgabe behält das Privacy-Budget für { $n ->
    [one] eine Runde
   *[other] { $n } Runden
}. Ein Admin kann sie fortsetzen, oder der Rat kann sie abbrechen. Andernfalls verfällt sie am { $until }.
alert-void = Um mit einem früheren Modell fortzufahren, kann der Rat die späteren Runden innerhalb ihrer Einspruchsfrist annullieren:

## tasks/round.html

summary-round-final = <strong>Diese Runde hat ein neues Modell ergeben.</strong>
summary-round-rejected = <strong>Diese Runde wurde verworfen, daher bleibt das Modell unverändert.</strong>
acceptance-threshold = Schwellenwert für die Annahme
n-nats = { $value } Nats
effect-nats = Median der Loss-Senkung: { $effect } Nats
effect-noisy = Median des verrauschten Tests: { $effect }
work-training = Training
work-committing = Abstimmung über die Vorschläge
work-attesting = Abstimmung über das neue Modell
view-transactions = Transaktionen dieser Runde anzeigen
summary-round-aborted = <strong>Diese Runde wurde abgebrochen und zählt nicht.</strong>
summary-round-open = <strong>Diese Runde läuft.</strong>
summary-round-proposals = { $n } von { $total } Vorschlägen wurden angenommen.
view-model = Modell ansehen
proposal-effects = Effekt der Vorschläge
bars-legend = rechts der Mitte ist besser; links der gestrichelten Linie abgelehnt
weight-share = Gewicht nach Größe: { $share }
training-report-sites = Kliniken: { $sites }
training-report = Laut Selbstauskunft: { $sites ->
        [one] 1 Klinik
       *[other] { $sites } Kliniken
    }, { $records ->
        [one] 1 Datensatz
       *[other] { $records } Datensätze
    }.
report-loss = Trainings-Loss: von { $first } auf { $last }.
not-scored = Nicht bewertet
being-scored = Wird bewertet
sealed = Versiegelt
still-training = Trainiert noch
not-submitted = Nicht eingereicht
loss-rose = Laut eigenem Bericht ist der Trainings-Loss gestiegen. Fragen Sie den Verbund, ob sich seine Daten geändert haben.
absences-and-faults = Ausfälle und Verstöße
fault-label = Verstoß: { $what }.
timeline = Zeitverlauf
timeline-hint = Start { $time }, Dauer { $duration }
timeline-legend-missing = Gestrichelt: nicht eingereicht
scores-by-voter = Scores nach Voter
scores-by-voter-hint = in Nats; bis zur Reveal-Phase verdeckt
scores-noisy-hint = Ergebnisse eines verrauschten Tests an zurückgehaltenen Personen; bis zur Reveal-Phase verdeckt
voter = Voter
own-proposal = eigener Vorschlag
not-received = Nicht erhalten
data-transferred = Von den Verbünden übermittelte Daten
patient-records = Patientendaten
none = Keine
proposals = Vorschläge
adapters-of-size = { $n ->
        [one] 1 Modell-Update
       *[other] { $n } Modell-Updates
    } zu { $size }
votes = Stimmen
from-networks = von { $n ->
        [one] 1 Verbund
       *[other] { $n } Verbünden
    }
confirmed = Auf der Blockchain bestätigt
yes = Ja
not-confirmed = Noch nicht: Eine Reorganisation der Blockchain kann das Ergebnis noch ändern.
parent-digest = Vorgänger
aggregate-digest = Aggregat
gas = Gas
standing-accepted = Angenommen
standing-refused = Abgelehnt
standing-unscored = Zu wenige Scores
standing-broken = Defekt
standing-undecided = Unentschieden
standing-reason-lowest = <strong>Abgelehnt: Dieses Update ist mehr als viermal so lang wie der Median oder macht das Modell unbrauchbar.</strong>
standing-reason-refused = <strong>Abgelehnt: Dieser Vorschlag verschlechtert das Modell deutlich.</strong>
standing-reason-one-voter = <strong>Vom einzigen anderen Voter abgelehnt.</strong> Die Datensätze eines Verbunds zeigen nicht, ob ein Vorschlag auch anderswo schadet.
standing-reason-unusable = <strong>Abgelehnt: Für den einzigen anderen Voter war die Datei unbrauchbar.</strong>
standing-reason-tie = <strong>Abgelehnt: Einer der beiden anderen Voter widersprach, und der andere maß keine Verbesserung.</strong>
standing-reason-unscored = <strong>Nicht berücksichtigt: Zu wenige Voter haben den Vorschlag bewertet.</strong> Das wird dem Proposer nicht angelastet.
standing-reason-broken = <strong>Nicht berücksichtigt: Für die meisten Voter war die Datei unbrauchbar.</strong>
standing-reason-undecided = <strong>Unentschieden: Die fehlenden Stimmen hätten das Ergebnis ändern können.</strong> Das wird dem Proposer nicht angelastet.
summary-round-voided = <strong>Der Rat hat diese Runde annulliert.</strong> Ihr Modell und ihre Punkte zählen nicht mehr.
summary-forged = <strong>Das Modell aus Runde { $round } ist gefälscht:</strong> Es ist nicht das Aggregat der angenommenen Vorschläge. Verwenden Sie weder dieses noch ein späteres Modell.
points-awarded = Vergebene Punkte
voided = annulliert
points-lost = Nur ein Vorschlag, den eine Mehrheit als schädlich oder defekt bewertet hat, oder eine versäumte Pflicht bei der Abstimmung kostet Punkte.
void = Runde annullieren …

## tasks/task.html

votes-no-scores = Diese private Aufgabe hat keine Prüfdatensätze, und ihre Krankenhäuser sind für verrauschte Abstimmungen zu klein oder sie sieht keine vor. Niemand bewertet ihre Vorschläge, und sie übersteht keinen unehrlichen Verbund.
summary-voter-metric = { $records }: { $metric }.
summary-task-waiting = <strong>{ $n ->
        [one] 1 weiterer Verbund muss
       *[other] { $n } weitere Verbünde müssen
    } teilnehmen, bevor eine Runde starten kann.</strong>
summary-task-round = { $round } läuft.
summary-task-scheduled = Die Aufgabe startet automatisch am { $time }.
summary-task-stalled = <strong>Die Aufgabe wird aufgehalten.</strong>
summary-task-running = Die nächste Runde startet automatisch.
summary-task-paused = Die Aufgabe ist nach { $n } von { $total } Runden pausiert, bis der Rat sie fortsetzt.
summary-task-held = Der Hub hat die Aufgabe nach { $n } von { $total } Runden pausiert.
summary-task-ending = Der Rat hat die Aufgabe beendet. Ihre letzte Runde ist noch offen.
summary-task-cancelled = Der Rat hat die Aufgabe nach { $n } von { $total } Runden beendet.
summary-task-stopped_early = Das Training endete nach { $played } von { $total } Runden, weil { $n ->
        [one] die letzte Runde das Modell nicht
       *[other] keine der letzten { $n } Runden das Modell
    } genug verbessert hat.
summary-task-forged = Der Rat sollte diese Runde annullieren. Das stellt das vorherige Modell wieder her.
summary-task-expired = Die Aufgabe ist nach { $n } von { $total } Runden wegen zu langer Inaktivität abgelaufen.
summary-task-finished = Die Aufgabe wurde nach { $total ->
        [one] 1 Runde
       *[other] { $total } Runden
    } abgeschlossen.
pause = Pausieren
start-task = Mit diesen { $n } von { $total } starten …
joins-next-round = Nimmt ab der nächsten Runde teil
summary-task-enrolling = Die Aufgabe startet, wenn alle Verbünde entschieden haben, spätestens am { $time }.
points-title = Wer hat was verdient?
points-by-round = Punkte pro Runde
points-hint = nur zum Training ausgeloste Verbünde erhalten Punkte; jeder Betrag führt zu seinen Transaktionen
points-none = Punkte werden am Ende jeder Runde vergeben.
points-so-far = Punkte nach { $n ->
        [one] 1 Runde
       *[other] { $n } Runden
    }.
points-others = Im Ledger { $n ->
        [one] steht 1 weiterer Verbund
       *[other] stehen { $n } weitere Verbünde
    }.
terms-brief = Runden: { $rounds }. Jede braucht mindestens { $seats } Verbünde.
terms-technical = Technische Details: Fristen und Schwellenwerte
terms-all = Alle Bedingungen
phase = Phase
unpause = Fortsetzen
cancel-task = Vorzeitig beenden …
progress-pending = Nicht gemeldet
progress-percent = { $n } % erledigt
time-left-about = noch etwa { $time }
time-left-short = noch unter einer Minute
time-left-exceeded = dauert länger als geschätzt
work-evidence = Hinweise auf neue Arbeit
work-evidence-shown = Zeigt neue Arbeit
work-evidence-flagged = Kein Hinweis auf neue Arbeit
work-evidence-unknown = Nicht feststellbar
work-evidence-caution = Ein ehrlicher, aber ungewöhnlicher Verbund, etwa mit anderen Patienten oder Scannern, kann aussehen wie ein untätiger. Fragen Sie bei einem markierten Verbund nach, bevor der Rat handelt. Die Markierung ändert seine Vergütung nicht.
withhold-points = Punkte einbehalten …
release-points = Freigeben …
points-withheld = Vom Rat einbehalten: { $reason }
work-evidence-hint = Der Wert vergleicht die angenommenen Updates der Verbünde, ohne den Teil, der sich aus früheren Runden kopieren ließe. Er misst keine Qualität und kann Verbünde übersehen, die nur einmal trainiert haben oder sich ein Update teilen.
work-evidence-too-few = Diese Aufgabe liefert keine Hinweise: Keine Runde hat mindestens vier angenommene Vorschläge zum Vergleichen. Ihre Punkte zeigen nur, wessen Vorschläge angenommen wurden.
work-evidence-inconclusive = Diese Aufgabe liefert bisher keine Hinweise: Die Updates der Verbünde stimmen zu wenig überein, wie in konvergierten oder verrauschten Runden. Ihre Punkte zeigen nur, wessen Vorschläge angenommen wurden.
loss-change = Loss-Änderung { $median } Nats (Voter: { $low } bis { $high })
rounds = Runden
round = Runde
result = Ergebnis
duration = Dauer
warnings = Warnungen
proposals-accepted = { $n } von { $total } Vorschlägen angenommen
proposal-not-accepted = Der Vorschlag von { $name } wurde nicht angenommen.
approved = Zugestimmt
revoked = Widerrufen
network = Verbund
points = Punkte
collateral = Sicherheitsleistung
in-notice = Kürzlich beigetreten; die Wartefrist läuft noch.
terms = Bedingungen
number = Nummer
terms-digest = Hash der Bedingungen
spec-digest = Hash der Aufgabenspezifikation
budget = Budget
funded = Eingezahlt
paid-out = Ausgezahlt
refunded = Erstattet
how-to-pay = Zahlungen müssen mit dem Schlüssel des Kontoinhabers signiert werden:
compliance-reports = Compliance-Berichte
processing-record = Verzeichnis der Verarbeitungstätigkeiten
processing-record-hint = Für Ihre Datenschutzbeauftragten.
evidence = Nachweispaket
evidence-hint = Ohne den Hub prüfbar, die Signaturen auch ohne die Chain. Enthält das gesamte Audit-Log einschließlich der Benutzernamen.
duplicate-task = Ähnliche Aufgabe entwerfen
