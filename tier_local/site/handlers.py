"""A site's entry point, and one handler for each request. Start reading here.

This code is installed at the hospital; a job supplies only requests. A handler gets records from its permit,
and returns a result for the permit to release. It can download files, but not publish any.

Errors and refusals must not depend on the content of any one record (ADR 0069). So a handler does everything
that can fail without records, such as loading the model, before it asks for them.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any, assert_never

from contracts.job import PARENT
from contracts.task.communication import compresses_inner_rounds
from contracts.task.data import get_strata
from contracts.task.recipe import find_aggregate
from tier_local.common.devices import require_attention
from tier_local.common.errors import InvalidInputError
from tier_local.common.report import Progress
from tier_local.compression import DeltaEncoder
from tier_local.learning.training.error_boundary import ErrorBoundary
from tier_local.learning.training.scoring import StratumSums
from tier_local.messages import (
    Aggregate,
    Deliver,
    DryRun,
    Evaluate,
    Mask,
    MeasureLabels,
    Precheck,
    Request,
    Statistics,
    Train,
    Unmask,
    Validate,
    decode_request,
    is_failure,
)
from tier_local.site import results
from tier_local.site.adapters import AdapterLoader, SiteAdapters
from tier_local.site.cache import SiteCache
from tier_local.site.final_models import store_final_model
from tier_local.site.label_mix import measure_label_mix
from tier_local.site.model import ProgressReporter, load_model, load_task_kind, select_workers
from tier_local.site.permit import Permit, Released, SitePolicy, reject
from tier_local.site.policy.budgets import round_down_count
from tier_local.site.policy.resources import require_gpu_permission, select_permitted_device
from tier_local.site.records import RecordCache
from tier_local.site.secure_aggregation import PendingResult
from tier_local.site.settings import SiteFile
from tier_local.site.statistics import bin_records
from tier_local.site.swarm import SwarmRound, build_keyring, create_swarm_key
from tier_local.site.trainer import Trainer
from tier_local.site.validation import score_records
from tier_local.site.votes import (
    add_heldout_metric,
    compute_probe_metric,
    load_probes,
    sum_losses,
    vote_with_noise,
)
from tier_local.site.weights import require_first_parent, require_known_weights
from tier_local.transfers import FileTransport


def handle_request(
    site: SiteFile,
    message: Mapping[str, Any],
    transport: FileTransport,
    cache: SiteCache | None = None,
    on_progress: Callable[[Progress], None] = lambda _: None,
) -> Released:
    """Serve one request of the network's server under the hospital's policy. Failures are not raised.

    Args:
        site: The site's local settings.
        message: Message metadata that holds the `Request`.
        transport: Fetches the request's files and publishes the result's.
        cache: Keeps the model loaded until the site's idle timeout. Default: keep nothing.
        on_progress: Called between steps with what was just written to the site's progress file.

    Returns:
        Message metadata with a reply or a failure, and the site's status (`SiteHeartbeat`).
    """
    try:
        request = decode_request(message)
    except InvalidInputError as error:
        return reject(error)
    policy, cache, permit = SitePolicy(site, transport), cache or SiteCache(_is_closed=True), None
    with cache.use(site):
        origin, _ = cache.pending.get(site.site, (None, None))
        try:
            permit = policy.admit(request, origin)
            reply = permit.release(_Handlers(permit, cache, on_progress).handle(request))
        except Exception as error:  # Libraries can raise anything, and messages may quote a record.
            reply = policy.refuse(request, error) if permit is None else permit.fail(error)
        if is_failure(reply):
            cache.free()
            if permit is not None:
                # The residual of an update that was not released must not leave with the next one.
                cache.encoders.pop(permit.site.data_folder, None)
    return reply


@dataclass(frozen=True)
class _Handlers:
    permit: Permit
    cache: SiteCache
    on_progress: Callable[[Progress], None]

    def handle(self, request: Request) -> results.SiteResult:
        match request:
            case Precheck():
                return self._precheck(request)
            case DryRun():
                return self._dry_run(request)
            case Train():
                return self._train(request)
            case MeasureLabels():
                return self._measure_labels(request)
            case Evaluate():
                return self._evaluate(request)
            case Statistics():
                return self._count()
            case Validate():
                return self._validate(request)
            case Deliver():
                (permit := self.permit).read_policy()
                store_final_model(permit.site.state_folder, permit.spec, request, permit)
                permit.checkpoints.delete_task()
                return results.ModelReceipt()
            case Aggregate():
                return self._aggregate(request)
            case Mask():
                counts = self.permit.select_counts(request)
                return self._pending.mask(request, self.permit.read_policy(), self.permit, counts)
            case Unmask():
                return self._pending.unmask(request)
        assert_never(request)

    def _precheck(self, request: Precheck) -> results.Acceptance:
        site, spec, job = self.permit.site, self.permit.spec, request.job
        select_workers(site, spec, job.kind)
        if job.kind != "train" or spec.training.workflow != "swarm":
            return results.Acceptance()
        key = create_swarm_key(site, job)
        self.cache.swarm_keys[site.site] = job, key
        return results.Acceptance(key.signed)

    def _dry_run(self, request: DryRun) -> results.Acceptance:
        site, spec, limits = self.permit.site, self.permit.spec, self.permit.read_policy().resources
        workers = select_workers(site, spec, request.job.kind)
        load_task_kind(site, spec)
        if request.job.kind != "statistics":
            require_known_weights(site, spec, self.permit.read_policy())
        if workers is None:
            require_attention(site.attn_implementation, select_permitted_device(site.device, limits))
        else:
            # They are not started: they might have to wait in a queue.
            require_gpu_permission(site.device, limits)
        return results.Acceptance()

    def _train(self, request: Train) -> results.SiteResult:
        permit, training = self.permit, self.permit.spec.training
        progress = ProgressReporter(permit, self.on_progress)
        require_first_parent(request.job, permit.spec, permit.read_policy())
        adapters = self._load_adapters(request)
        start = adapters.distinct[PARENT]
        if is_swarm := training.workflow == "swarm":
            # Refuse forged keys before any budget is spent. The pins are read again after the work.
            self._join_swarm(request, adapters)
        self.cache.advance(permit.site, request)
        version = permit.read_data_version() if compresses_inner_rounds(permit.spec) else None
        model = load_model(permit, self.cache, start, progress)
        trainer = Trainer(
            permit, model, start, permit.records(model.kind, self.cache.records, start), progress
        )
        update = trainer.run(self.cache)
        model.log_incidents(permit.site)
        if version is not None:
            return replace(update, delta=self._select_encoder(request, version).encode(start, update.adapter))
        if is_swarm:
            swarm = self._join_swarm(request, adapters)
            return results.EncryptedUpdate(update, swarm.encrypt_update(update.adapter, update.records))
        return self._hold(update, adapters) if permit.spec.masks_updates else update

    def _select_encoder(self, request: Train, version: str) -> DeltaEncoder:
        """Return the round's encoder, or a new one if its residual could stem from a withdrawn record.

        No checkpoint holds the residual. A retry replays the round from its start, which recomputes it.

        Args:
            request: The request whose training has just ended.
            version: The version of the records before it began.
        """
        permit, number = self.permit, request.inner_round.number
        folder = permit.site.data_folder
        earlier_version, encoder = self.cache.encoders.pop(folder, (None, None))
        if encoder is None or number == 1 or earlier_version != permit.read_data_version():
            encoder = DeltaEncoder(permit.spec, permit.site.work_folder)
        if number < permit.spec.training.inner_rounds:
            self.cache.encoders[folder] = version, encoder
        return encoder

    def _measure_labels(self, request: MeasureLabels) -> results.MeasuredLabels:
        permit, parent = self.permit, self._load_adapters(request).distinct[PARENT]
        model = load_model(permit, self.cache, parent, progress := ProgressReporter(permit, self.on_progress))
        dataset = permit.records(model.kind, self.cache.records).selection.training
        # No progress by record: a private sample's size must stay secret.
        mix = measure_label_mix(permit, model, parent, dataset, lambda *_: permit.check())
        model.log_incidents(permit.site)
        progress(1, 1)
        return results.MeasuredLabels(mix)

    def _evaluate(self, request: Evaluate) -> results.SiteResult:
        permit = self.permit
        progress = ProgressReporter(permit, self.on_progress)
        adapters = self._load_adapters(request)
        # A round that was cut short has left its trainer and its residual waiting.
        self.cache.drop_trainers()
        self.cache.encoders.pop(permit.site.data_folder, None)
        model = load_model(permit, self.cache, adapters.distinct[PARENT], progress)
        # Training is over. A private task keeps its updates, to replay them for free if the round aborts.
        permit.checkpoints.delete(keeps_round=permit.spec.privacy is not None)
        if permit.spec.has_noisy_votes:
            heldout = permit.records(model.kind, self.cache.records).selection.heldout
            noisy = vote_with_noise(
                permit, model, adapters, find_aggregate(request.recipes), heldout, progress
            )
            model.log_incidents(permit.site)
            return noisy
        if (probes := permit.spec.probes) is None:
            selection = permit.records(model.kind, self.cache.records).selection
            dataset, is_pooled = selection.heldout, selection.is_pooled
        else:
            dataset = load_probes(permit, model, probes, request.probes)
            is_pooled = [permit.spec.data.loss_weights != "equal"] * len(dataset.examples)
        found = sum_losses(permit, model, adapters.distinct, dataset.examples, progress, is_pooled)
        empty = StratumSums.zeros(len(get_strata(permit.spec.data)))
        sums = {name: found[alias].rounded() if alias else empty for name, alias in adapters.aliases.items()}
        metric, name = None, find_aggregate(request.recipes)
        if name is not None and (alias := adapters.aliases[name]) is not None:
            measured = {name: adapters.distinct[alias]}
            # The curve's starting point. Any later parent was measured as its round's aggregate.
            if request.job.parent_digest == permit.spec.initial_adapter_digest:
                measured[PARENT] = adapters.distinct[PARENT]
            if probes is not None:
                metrics = {
                    key: compute_probe_metric(model, each, dataset, progress)
                    for key, each in measured.items()
                }
                if metric := metrics[name]:
                    metric = metric.with_initial(metrics.get(PARENT))
            elif permit.spec.heldout_metric:
                for key, each in measured.items():
                    sums[key] = add_heldout_metric(permit, sums[key], model, each, dataset.examples, progress)
        model.log_incidents(permit.site)
        if probes is not None:
            return results.ProbeVote(sums, metric)
        vote = results.SiteVote(sums)
        return self._hold(vote, adapters) if permit.spec.masks("evaluate") else vote

    def _count(self) -> results.Counts:
        kind = load_task_kind(self.permit.site, self.permit.spec)
        # Counts often follow a validation. Without a loaded model, no idle timer would free the records.
        is_loaded = self.cache.kind is not None and self.cache.task_digest == self.permit.spec.digest
        records = self.permit.records(kind, self.cache.records if is_loaded else RecordCache())
        boundary = ErrorBoundary()
        binned = bin_records(kind, records.selection, boundary)
        self.permit.site.log_skipped(boundary.pop_causes())
        return results.Counts(
            self.permit.mechanism.count(kind.list_bins(), binned, records.selection.excluded)
        )

    def _validate(self, request: Validate) -> results.Performance:
        permit = self.permit
        progress = ProgressReporter(permit, self.on_progress)
        adapter = self._load_adapters(request).distinct[PARENT]
        self.cache.drop_trainers()
        model = load_model(permit, self.cache, adapter, progress)
        assert model.learner is not None
        selection = permit.records(model.kind, self.cache.records).selection
        test = score_records(permit.spec, model.learner, adapter, selection.test, progress)
        model.log_incidents(permit.site)
        statistics = permit.mechanism.validate(model.kind, test)
        return results.Performance(
            statistics.model_copy(update={"external_sites": int(selection.is_external)}),
            may_be_named="site_report" in permit.read_policy().destinations,
        )

    def _aggregate(self, request: Aggregate) -> results.Average:
        swarm = self._join_swarm(request, self._load_adapters(request))
        return results.Average(swarm.aggregate(request.updates, self.permit, self.permit.site.work_folder))

    def _load_adapters(
        self, request: Train | MeasureLabels | Evaluate | Validate | Aggregate
    ) -> SiteAdapters:
        site, spec = self.permit.site, self.permit.spec
        self.cache.select_task(spec.digest)
        loader = AdapterLoader(site, request, spec, self.permit, self.cache.adapters)
        adapters = loader.load(self.permit.check)
        if isinstance(request, Validate):
            # The model need not descend from the task's initial adapter.
            return adapters
        # The loader has verified the file if this is the initial adapter's digest.
        digest = request.inner_round.start_digest or request.job.parent_digest
        initial = adapters.distinct[PARENT] if digest == spec.initial_adapter_digest else None
        require_known_weights(site, spec, self.permit.read_policy(), initial)
        return adapters

    def _join_swarm(self, request: Train | Aggregate, adapters: SiteAdapters) -> SwarmRound:
        job, key = self.cache.swarm_keys.get(self.permit.site.site, (None, None))
        keyring = build_keyring(key if job == request.job else None, request.keys, self.permit.read_policy())
        return SwarmRound(self.permit.spec, request, keyring, adapters.distinct[PARENT])

    def _hold(self, result: results.Update | results.SiteVote, adapters: SiteAdapters) -> results.MaskingKey:
        permit = self.permit
        if isinstance(result, results.SiteVote):
            rounded = round_down_count(result.sums[PARENT].records, permit.read_policy().min_group_records)
            records = int(permit.mechanism.filter_metrics({"records": rounded}).get("records", 0))
        else:
            records = result.records
        pending = PendingResult(permit.site, permit.spec, permit.request, adapters, result, records)
        self.cache.pending[permit.site.site] = permit, pending
        return pending.key

    @property
    def _pending(self) -> PendingResult:
        return self.cache.pending[self.permit.site.site][1]
