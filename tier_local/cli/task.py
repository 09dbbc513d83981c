"""`collegium task draft` and `init-adapter`: build a task from a base model and sample data."""

from pathlib import Path
from typing import Annotated

import typer

from collegium.cli.output import JsonOption, print_result
from collegium.system.files import atomic_write
from tier_local.cli.common import handle_errors
from tier_local.cli.data import ColumnOption, FilesArgument
from tier_local.cli.model import CacheOption
from tier_local.errors import InvalidInputError

app = typer.Typer(help="Draft a task and create its initial adapter.", no_args_is_help=True)


@app.command()
def draft(
    files: FilesArgument,
    model: Annotated[
        str, typer.Option(help="hub:NAME, package:NAME, folder:NAME, or the path of a model's folder.")
    ],
    model_cache: CacheOption,
    out: Annotated[Path, typer.Option(help="New .toml file for the draft.")],
    column: ColumnOption = None,
    as_json: JsonOption = False,
) -> None:
    """Write a task draft for a base model and sample data, with a comment that explains each choice."""
    from tier_local.data.columns import parse_column_options
    from tier_local.data.layouts import Layout
    from tier_local.data.row_files import RowFile
    from tier_local.training import model_cache as models

    with handle_errors(as_json):
        if out.suffix != ".toml" or out.exists():
            raise InvalidInputError(f"--out {out}: must be a new file whose name ends in .toml")
        columns = parse_column_options(column or ())
        layouts = {file: Layout.detect(file, columns) for file in map(RowFile.detect, files)}
        source = models.resolve_source(model, model_cache)
        get_digest = models.add if source.kind == "hub" else models.resolve_digest
        folder = models.model_path(get_digest(source, model_cache), model_cache)
        # Imported late, so that invalid files are rejected before the slow import of transformers.
        from tier_local.data import drafts
        from tier_local.training.encoding import load_tokenizer

        text = drafts.build_draft(source, folder, load_tokenizer(folder), layouts)
        atomic_write(out, text.encode())
    print_result(
        {"draft": str(out)},
        f"wrote {out}; review it, then run: collegium task init-adapter --draft {out} "
        f"--model-cache {model_cache} --out FOLDER (or `collegium task create --draft`)",
        as_json,
    )


@app.command()
def init_adapter(
    draft: Annotated[Path, typer.Option(help="The task draft, in TOML or JSON.")],
    model_cache: CacheOption,
    out: Annotated[Path, typer.Option(help="Output folder for task.json and the initial adapter.")],
    as_json: JsonOption = False,
) -> None:
    """Turn a draft into a task spec, and create the initial adapter that round 1 starts from."""
    from tier_local.data.model_size import estimate_step_cost
    from tier_local.report import ADAPTER_FILE, SPEC_FILE
    from tier_local.runners import commands
    from tier_local.training.model_cache import model_path

    with handle_errors(as_json):
        spec = commands.init_adapter(draft, model_cache, out)
    task, adapter = out / SPEC_FILE, out / ADAPTER_FILE
    memory_bytes, core_s = estimate_step_cost(spec, model_path(spec.base_model.digest, model_cache))
    print_result(
        {
            "task": str(task),
            "digest": spec.digest,
            "adapter": str(adapter),
            "step_memory_bytes": memory_bytes,
            "step_core_seconds": core_s,
        },
        f"wrote the task spec {task} and the initial adapter {adapter}\ndigest {spec.digest}\n"
        f"a training step needs up to about {memory_bytes / 1e9:.1f} GB of memory besides the model, "
        f"and {core_s:.0f} CPU core-seconds without a GPU",
        as_json,
    )
