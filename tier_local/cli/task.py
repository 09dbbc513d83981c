"""`collegium task draft` and `init-adapter`: build a task from a base model and sample data."""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from collegium.cli.output import JsonOption, print_result, print_status
from collegium.system.files import atomic_write
from tier_local.cli.common import handle_errors
from tier_local.cli.data import ColumnOption, FilesArgument
from tier_local.cli.model import DEFAULT_CACHE, CacheOption
from tier_local.errors import InvalidInputError

if TYPE_CHECKING:
    from tier_local.tasks.private_drafts import PrivacyTarget

app = typer.Typer(help="Draft a task and create its initial adapter.", no_args_is_help=True)


@app.command()
def draft(
    files: FilesArgument,
    out: Annotated[Path, typer.Option(help="New .toml file for the draft.")],
    model: Annotated[
        str | None, typer.Option(help="hub:NAME, package:NAME, folder:NAME, or the path of a model's folder.")
    ] = None,
    model_cache: CacheOption = DEFAULT_CACHE,
    kind: Annotated[
        str | None,
        typer.Option(
            help="One of `collegium local kinds`, or the plugin's. Omit it for a causal language model."
        ),
    ] = None,
    column: ColumnOption = None,
    option: Annotated[
        list[str] | None, typer.Option(metavar="NAME=VALUE", help="Set an option of --kind. Repeatable.")
    ] = None,
    plugin: Annotated[
        Path | None, typer.Option(help="A wheel with --kind or --trainer. It is installed.")
    ] = None,
    trainer: Annotated[str, typer.Option(help="The name of the plugin's trainer.")] = "builtin",
    epsilon: Annotated[
        float | None,
        typer.Option(help="Add differential privacy with this ε; per patient if the data names them."),
    ] = None,
    delta: Annotated[float | None, typer.Option(help="The δ of --epsilon. Default: 1e-5.")] = None,
    freeze_a: Annotated[
        bool, typer.Option("--freeze-a", help="Train only LoRA's B; see `init-adapter --public-texts`.")
    ] = False,
    secure_aggregation: Annotated[
        bool, typer.Option("--secure-aggregation", help="Show each network's server only sums.")
    ] = False,
    as_json: JsonOption = False,
) -> None:
    """Write a task draft for sample data, with a comment that explains each choice."""
    from contracts.task.data import LANGUAGE_KINDS, is_builtin_kind
    from contracts.task.training import BUILTIN_TRAINER
    from tier_local.kinds.language.layouts import detect_layouts
    from tier_local.models.model_cache import obtain
    from tier_local.models.tokenizer import load_tokenizer
    from tier_local.plugins.store import install_plugin, read_wheel
    from tier_local.tasks.drafts import build_draft
    from tier_local.tasks.private_drafts import PrivacyTarget, freeze_lora_a

    with handle_errors(as_json):
        if out.suffix != ".toml" or out.exists():
            raise InvalidInputError(f"--out {out}: must be a new file whose name ends in .toml")
        if (is_builtin_kind(kind or "chat") and trainer == BUILTIN_TRAINER) != (plugin is None):
            raise InvalidInputError(
                "pass --plugin if, and only if, --kind or --trainer is not built in; "
                "see `collegium local kinds`"
            )
        if epsilon is None and delta is not None:
            raise InvalidInputError("--delta needs --epsilon")
        if epsilon is not None and plugin:
            raise InvalidInputError("differential privacy does not cover a --plugin")
        target = None if epsilon is None else PrivacyTarget.parse(epsilon, delta)
        installed = install_plugin(read_wheel(plugin), model_cache, print_status) if plugin else None
        if kind is not None and kind not in LANGUAGE_KINDS:
            from tier_local.tasks.module_drafts import build_module_draft

            base_model = obtain(model, model_cache) if model else None
            folder = base_model[1] if base_model else None
            text = build_module_draft(
                kind, files, column or (), option or (), base_model, print_status, installed
            )
        elif model is None or kind or option:
            raise InvalidInputError(
                "a causal language model needs --model, and neither --kind nor --option: its kind follows "
                "from the columns. For any other model, pass --kind"
            )
        else:
            layouts = detect_layouts(files, column or ())
            source, folder = obtain(model, model_cache)
            text = build_draft(source, folder, load_tokenizer(folder), layouts)
        if installed and trainer != BUILTIN_TRAINER:
            text = _select_trainer(text, installed.wheel.digest, trainer, model_cache)
        if freeze_a:
            text = freeze_lora_a(text, folder)
        if secure_aggregation:
            text = text.replace(
                "\n[training]\n",
                "\n[training]\nsecure_aggregation = true # needs three hospitals per network\n",
            )
        if target is not None:
            text = _add_privacy(text, target, folder, files, column or [])
        atomic_write(out, text.encode())
    print_result(
        {"draft": str(out)},
        f"wrote {out}; review it, then run: collegium task init-adapter --draft {out} "
        f"--model-cache {model_cache} --out FOLDER "
        + ("--public-texts FILE" if freeze_a else "(or `collegium task create --draft`)"),
        as_json,
    )


@app.command()
def calibrate(
    draft: Annotated[Path, typer.Argument(help="A .toml draft with a privacy section. It is rewritten.")],
    as_json: JsonOption = False,
) -> None:
    """Recompute a private draft's noise after you have edited its ε, sample rate, steps or votes."""
    from tier_local.files import read_user_text
    from tier_local.tasks.private_drafts import recalibrate
    from tier_local.tasks.task_files import read_draft

    with handle_errors(as_json):
        read_draft(draft)
        if draft.suffix != ".toml":
            raise InvalidInputError(f"{draft}: only a .toml draft can be calibrated")
        atomic_write(draft, recalibrate(read_user_text(draft, "the draft"), print_status).encode())
        settings = read_draft(draft).privacy
    assert settings is not None
    text = f"{draft}: the noise multiplier for ε = {settings.epsilon:g} is {settings.noise_multiplier:g}"
    print_result(settings.model_dump(), text, as_json)


def _add_privacy(
    draft: str, target: "PrivacyTarget", model: Path | None, files: list[Path], columns: list[str]
) -> str:
    import tomllib

    from tier_local.tasks.check_report import check_files
    from tier_local.tasks.private_drafts import add_privacy
    from tier_local.tasks.task_files import parse_draft

    # These two roles exist only while drafting; the draft now names their columns.
    roles = [each for each in columns if each.partition("=")[0] not in ("target", "inputs")]
    checked = check_files(
        parse_draft(tomllib.loads(draft), "the draft"), model, files, roles, lambda _: None
    ).result
    if checked.patients:
        return add_privacy(draft, target, "patient", len(set(checked.patients)), model)
    print_status(
        'the data has no patient column, so ε holds per record; to change that, set unit = "patient"'
    )
    return add_privacy(draft, target, "record", len(checked.lines), model)


def _select_trainer(draft: str, plugin: str, trainer: str, model_cache: Path) -> str:
    import tomlkit

    from tier_local.plugins.store import find_plugin
    from tier_local.tasks.task_files import parse_draft

    document: Any = tomlkit.parse(draft)
    document["plugin"] = plugin
    # Each inner round starts the trainer's process anew, which takes seconds.
    document["training"].update(trainer=trainer, inner_rounds=1)
    find_plugin(parse_draft(document.unwrap(), "the draft"), model_cache)
    return tomlkit.dumps(document)


@app.command()
def init_adapter(
    draft: Annotated[Path, typer.Option(help="The task draft, in TOML or JSON.")],
    out: Annotated[Path, typer.Option(help="Output folder for task.json and the initial adapter.")],
    model_cache: CacheOption = DEFAULT_CACHE,
    public_texts: Annotated[
        Path | None,
        typer.Option(
            help="Fit LoRA's A to these texts (.txt) or records (.jsonl). Never use patients' data."
        ),
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Turn a draft into a task spec, and create the initial adapter that round 1 starts from."""
    from contracts.task.data import LANGUAGE_KINDS
    from tier_local.models.model_cache import model_path
    from tier_local.models.model_size import estimate_step_cost, estimate_weight_bytes
    from tier_local.report import ADAPTER_FILE, SPEC_FILE
    from tier_local.runners import commands

    with handle_errors(as_json):
        spec = commands.init_adapter(draft, model_cache, out, public_texts)
    task, adapter = out / SPEC_FILE, out / ADAPTER_FILE
    result: dict[str, object] = {"task": str(task), "digest": spec.digest, "adapter": str(adapter)}
    text = f"wrote the task spec {task} and the initial adapter {adapter}\ndigest {spec.digest}"
    if spec.data.kind in LANGUAGE_KINDS:
        folder = model_path(spec.base_model.digest, model_cache)
        memory_bytes, core_s = estimate_step_cost(spec, folder)
        weight_bytes = estimate_weight_bytes(folder, spec.base_model.precision)
        result |= {
            "weight_bytes": weight_bytes,
            "step_memory_bytes": memory_bytes,
            "step_core_seconds": core_s,
        }
        text += (
            f"\na training step needs up to about {memory_bytes / 1e9:.1f} GB of memory besides the model "
            f"({weight_bytes / 1e9:.1f} GB), and {core_s:.0f} CPU core-seconds without a GPU"
        )
    print_result(result, text, as_json)
