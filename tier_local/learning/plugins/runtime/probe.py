"""Finding out which model a script trains, by watching it on its author's sample. Only drafts do that."""

import inspect
import json
import sys
from collections.abc import Mapping
from pathlib import Path
from types import FrameType
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn.modules.module import _IncompatibleKeys, register_module_forward_hook

from tier_local.learning.plugins.runtime.session import TrainerSession

_MAX_INPUTS = 64
_RESHAPES = ("View", "Squeeze", "Unsqueeze", "Reshape", "UnsafeView")


class ProbeSession(TrainerSession):
    """A session without a parent, so that the script starts from its own model.

    Its result is some of that model's inputs, after a `model` event with the fields of `ScriptModel`. If the
    script cannot start without a parent, the result is that model's tensors, as a second probe's parent.
    """

    def __init__(self, setup: Mapping[str, Any]) -> None:
        super().__init__(setup)
        self._code_folder = Path(setup["code_folder"])
        # By identity, because some modules, such as those of torchmetrics, redefine `==` and `hash`.
        self._factories: dict[int, tuple[nn.Module, dict[str, Any] | None]] = {}
        self._model: nn.Module | None = None
        self._size = (0, 0)
        self._inputs: dict[bool, list[Tensor]] = {False: [], True: []}
        self._outputs: dict[str, Any] = {}
        initialize, load = nn.Module.__init__, nn.Module.load_state_dict

        def note_factory(module: nn.Module, *args: Any, **kwargs: Any) -> None:
            initialize(module, *args, **kwargs)
            self._factories[id(module)] = module, self._find_factory(module, inspect.currentframe())

        def load_unless_empty(module: nn.Module, state_dict: Any, *args: Any, **kwargs: Any) -> Any:
            if state_dict:
                return load(module, state_dict, *args, **kwargs)
            return _IncompatibleKeys([], [])

        nn.Module.__init__ = note_factory  # type: ignore[method-assign,assignment]
        nn.Module.load_state_dict = load_unless_empty  # type: ignore[method-assign,assignment]
        register_module_forward_hook(self._watch)

    def recover(self, error: KeyError) -> bool:
        """Send a result if the script may have failed for want of a parent's tensor; else return False."""
        if self.is_idle or self.receive().parent:
            return False
        if self._steps:
            self.describe([])
        elif tensors := self._find_state_dict(str(next(iter(error.args), ""))):
            super().send(tensors)
        else:
            error.add_note(
                "A draft's first run gets no parameters. If this key is a tensor's name, let the script "
                "create its model before it reads the parameters, and read them by that model's names."
            )
        return self.is_idle

    def send(self, tensors: object) -> None:
        """Report the model instead of its tensors."""
        self.describe(list(tensors) if isinstance(tensors, Mapping) else [])

    def describe(self, names: list[str]) -> None:
        """Report what has been seen so far, and the names of the tensors that the script sent."""
        _, factory = self._factories.get(id(self._model), (None, None))
        self.report(
            "model", {"names": names, "peft": self._describe_peft(), **self._outputs, **(factory or {})}
        )
        # Those of an evaluation come first, because they are not augmented.
        inputs = [*self._inputs[False], *self._inputs[True]]
        super().send({str(number): each for number, each in enumerate(inputs)})

    def _watch(self, module: nn.Module, arguments: tuple[Any, ...], outputs: Any) -> None:
        """Take the outermost module with the most trainable weights for the model."""
        weights = sum(torch.numel(each) for each in module.parameters() if each.requires_grad)
        size, inputs = (weights, len(list(module.modules()))), next(iter(arguments), None)
        if not (size[0] and isinstance(outputs, Tensor) and isinstance(inputs, Tensor) and inputs.ndim):
            return
        if size < self._size:
            return
        if size > self._size:
            self._size, self._inputs = size, {False: [], True: []}
        self._model, seen = module, self._inputs[outputs.requires_grad]
        seen += inputs[: _MAX_INPUTS - len(seen)].detach().cpu().clone()
        if outputs.grad_fn is not None:
            step: Any = outputs.grad_fn
            while step.name().startswith(_RESHAPES):
                step = step.next_functions[0][0]
            self._outputs = {"returns_probabilities": step.name().startswith(("Sigmoid", "Softmax"))}

    def _find_factory(self, module: nn.Module, frame: FrameType | None) -> dict[str, Any] | None:
        """Return the class or else the function in the script's folder that is creating a module."""
        while frame and not Path(frame.f_code.co_filename).is_relative_to(self._code_folder):
            frame = frame.f_back
        if frame is None:
            return None
        # A subclass passes its own arguments on to its base class.
        while frame.f_back and frame.f_back.f_locals.get("self") is module:
            frame = frame.f_back
        code, arguments = frame.f_code, dict(frame.f_locals)
        arguments = {name: arguments.get(name) for name in code.co_varnames[: _count_arguments(frame)]}
        name = type(module).__qualname__ if arguments.pop("self", None) is module else code.co_qualname
        file = Path(code.co_filename)
        if not (name.isidentifier() and name != "main" and file.is_relative_to(self._code_folder)):
            return None
        try:
            arguments = json.loads(json.dumps(arguments, default=lambda each: each.item()))
        except (AttributeError, ValueError, TypeError, RuntimeError):
            return None
        parts = file.relative_to(self._code_folder).with_suffix("").parts
        return {"factory": f"{'.'.join(parts).removesuffix('.__init__')}:{name}", "arguments": arguments}

    def _find_state_dict(self, key: str) -> dict[str, Tensor]:
        """Return the tensors of the module that has the longest end of a key, with the rest as a prefix."""
        peft = sys.modules.get("peft")
        matches = []
        for module, _ in list(self._factories.values()):
            is_peft = peft and isinstance(module, peft.PeftModel)
            state = peft.get_peft_model_state_dict(module) if peft and is_peft else module.state_dict()
            matches += [(name, state) for name in state if f".{key}".endswith(f".{name}")]
        if not matches:
            return {}
        ending, state = max(matches, key=lambda each: (len(each[0]), len(each[1])))
        return {key.removesuffix(ending) + name: each for name, each in state.items()}

    def _describe_peft(self) -> dict[str, Any] | None:
        tuners = [each for each, _ in self._factories.values() if "targeted_module_names" in vars(each)]
        if not tuners:
            return None
        tuner: Any = tuners[-1]
        config = tuner.peft_config[tuner.active_adapters[0]].to_dict()
        described: dict[str, Any] = json.loads(json.dumps(config, default=list))
        return described | {"target_modules": tuner.targeted_module_names}


def _count_arguments(frame: FrameType) -> int:
    return frame.f_code.co_argcount + frame.f_code.co_kwonlyargcount
