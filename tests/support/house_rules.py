"""Checks of the repository's conventions in syntax trees. `test_house_rules` applies them.

A rule for one module takes its syntax tree and yields `LINE: message`. Rules read no files.
"""

import ast
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any

from pytest_bdd.parser import ScenarioTemplate

from certificate.features import get_tags

Rule = Callable[[ast.Module], Iterator[str]]
Function = ast.FunctionDef | ast.AsyncFunctionDef
STEP_WORDS = ("given", "when", "then")
# Words in names of numbers that need a unit, and the units that a docstring may give.
QUANTITIES = ("timeout", "delay", "duration", "interval", "latency", "size", "elapsed", "deadline", "age", "period")
BOUNDS = ("max", "min", "least", "most")
UNIT = re.compile(r"\b(seconds|milliseconds|minutes|hours|days|bytes|[KMG]iB|pixels)\b", re.IGNORECASE)
# Reported on their own; they refute no promise.
WITHOUT_PROMISE = {
    "WordPress has its security updates",
    "Dumps and logs are not served",
    "A scheduled post is published without visitors",
    "The site sends e-mail",
    "A post with a password opens for visitors",
    "An administrator who has passed Access uses the open paths",
    "Nothing undeclared changes the site's replicas",
    "Nothing undeclared changes the site's data",
    "Nothing has run out",
    "Every part could connect again",
    "Peers run with the same settings",
}
MANNERS = frozenset({"acceptance", "disruptive", "drill"})
MUTABLE = (ast.List, ast.Dict, ast.Set, ast.ListComp, ast.DictComp, ast.SetComp)
MAKERS = ("list", "dict", "set", "bytearray", "defaultdict", "deque", "Counter", "OrderedDict")
CHANGERS = (
    *("append", "extend", "insert", "add", "update", "setdefault", "pop", "popitem", "remove", "discard", "clear"),
    *("appendleft", "sort", "reverse"),
)
# Errors by which a step reports its result.
VERDICTS = ("AssertionError", "NotTested", "NotApplicable", "Emulated")


def get_name(node: ast.AST) -> str:
    """Return `c` for `c`, `a.b.c` and calls of them; empty for other nodes."""
    match node:
        case ast.Name(id=name) | ast.Attribute(attr=name):
            return name
        case ast.Call(func=inner):
            return get_name(inner)
    return ""


def list_own_nodes(function: Function) -> Iterator[ast.AST]:
    """Yield the nodes of a function without those of nested functions."""
    remaining: list[ast.AST] = list(function.body)
    while remaining:
        node = remaining.pop()
        yield node
        if not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda | ast.ClassDef):
            remaining.extend(ast.iter_child_nodes(node))


def list_functions(tree: ast.AST) -> Iterator[Function]:
    """Yield every function of a module, with methods and nested functions."""
    return (node for node in ast.walk(tree) if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef))


def list_public_functions(tree: ast.Module) -> Iterator[tuple[Function, str]]:
    """Yield the public functions and methods of a module, each with its documentation.

    A method is also documented by its class, and by the same method of base classes in the module.
    """
    classes = {node.name: node for node in tree.body if isinstance(node, ast.ClassDef)}

    def list_docstrings(class_: ast.ClassDef, method: str) -> Iterator[str]:
        yield ast.get_docstring(class_) or ""
        yield from (ast.get_docstring(f) or "" for f in class_.body if isinstance(f, Function) and f.name == method)
        for base in class_.bases:
            if (above := classes.get(get_name(base))) and above is not class_:
                yield from list_docstrings(above, method)

    for node in tree.body:
        if isinstance(node, Function):
            yield node, ast.get_docstring(node) or ""
        elif isinstance(node, ast.ClassDef) and not node.name.startswith("_"):
            yield from ((f, "\n".join(list_docstrings(node, f.name))) for f in node.body if isinstance(f, Function))


def is_called_by_others(function: Function) -> bool:
    """Return whether a function is public, and neither a command nor a step."""
    decorators = {get_name(decorator) for decorator in function.decorator_list}
    return not function.name.startswith("_") and not decorators & {*STEP_WORDS, "command", "callback"}


# Rules over one module


def asynchronous(tree: ast.Module) -> Iterator[str]:
    """pytest-bdd does not await steps: an async step always passes."""
    for function in list_functions(tree):
        if isinstance(function, ast.AsyncFunctionDef):
            yield f"{function.lineno}: {function.name} is async"


def sleeping(tree: ast.Module) -> Iterator[str]:
    """Waiting needs a condition and a timeout: `common.poll.poll`."""
    for node in ast.walk(tree):
        names = [alias.name for alias in node.names] if isinstance(node, ast.Import | ast.ImportFrom) else []
        if "sleep" in [*names, get_name(node)] and not isinstance(node, ast.Call):
            yield f"{getattr(node, 'lineno', 0)}: sleeps; wait for something with common.poll.poll"


def knowing_the_lab(tree: ast.Module) -> Iterator[str]:
    """Outside of `lab/`, the lab is a hypervisor like any other: no code checks for it."""
    yield from (f"{node.lineno}: imports the lab" for node in ast.walk(tree) if _imports_the_lab(node))
    yield from _asking_for_the_lab(tree)


def doing_the_work_of_the_lab(tree: ast.Module) -> Iterator[str]:
    """The module that declares `haproof lab` may import the lab, but only in a command, which makes one call."""
    yield from _asking_for_the_lab(tree)
    for node in ast.walk(tree):
        if isinstance(node, ast.IfExp | ast.BoolOp | ast.Lambda | ast.ListComp | ast.GeneratorExp | ast.DictComp):
            yield f"{node.lineno}: has logic"
    for node in tree.body:
        match node:
            case ast.FunctionDef(
                decorator_list=[ast.Call(func=ast.Attribute(attr="command"))],
                body=[ast.Expr(ast.Constant()), ast.ImportFrom(), ast.Expr(ast.Call())],
            ):
                pass
            case ast.ImportFrom() | ast.Import() | ast.Assign() | ast.Expr() if not _imports_the_lab(node):
                pass
            case _:
                yield f"{node.lineno}: does more than declare a command and pass it on"


def _imports_the_lab(node: ast.AST) -> bool:
    """Also through the declarations of its commands."""
    if not isinstance(node, ast.Import | ast.ImportFrom) or getattr(node, "level", 0):
        return False
    package = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
    return any(f"{package}{alias.name}.".startswith(("lab.", "haproof.commands.lab.")) for alias in node.names)


def _asking_for_the_lab(tree: ast.Module) -> Iterator[str]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Compare | ast.match_case):
            condition = node if isinstance(node, ast.Compare) else node.pattern
            if any(isinstance(part, ast.Constant) and part.value == "lab" for part in ast.walk(condition)):
                yield f"{condition.lineno}: asks whether this is the lab"


def swallowing(tree: ast.Module) -> Iterator[str]:
    """No unexpected error is ignored."""
    broad = ("Exception", "BaseException")
    for node in ast.walk(tree):
        if isinstance(node, ast.ExceptHandler):
            types = node.type.elts if isinstance(node.type, ast.Tuple) else [node.type]
            is_empty = all(
                isinstance(line, ast.Pass | ast.Continue)
                or (isinstance(line, ast.Expr) and isinstance(line.value, ast.Constant))
                for line in node.body
            )
            if node.type is None:
                yield f"{node.lineno}: a bare except"
            elif is_empty and any(type_ is not None and get_name(type_) in broad for type_ in types):
                yield f"{node.lineno}: passes over every error"
        elif (
            isinstance(node, ast.Call) and get_name(node) == "suppress" and any(get_name(a) in broad for a in node.args)
        ):
            yield f"{node.lineno}: passes over every error"


def keeping_state(tree: ast.Module) -> Iterator[str]:
    """Steps share state by fixtures: global state would let one scenario change the result of another."""
    constants = set()
    for node in tree.body:
        if not isinstance(node, ast.Assign | ast.AnnAssign) or node.value is None:
            continue
        targets = node.targets if isinstance(node, ast.Assign) else [node.target]
        names = [target.id for target in targets if isinstance(target, ast.Name)]
        constants.update(names)
        is_new_container = isinstance(node.value, ast.Call) and get_name(node.value) in MAKERS
        if is_new_container or (isinstance(node.value, MUTABLE) and any(not name.isupper() for name in names)):
            yield f"{node.lineno}: {', '.join(names)} can change, in a module"
    for function in list_functions(tree):
        for child in list_own_nodes(function):
            if isinstance(child, ast.Global):
                yield f"{child.lineno}: {function.name} changes the global {', '.join(child.names)}"
            elif (changed_name := _get_changed_name(child)) in constants:
                yield f"{getattr(child, 'lineno', 0)}: {function.name} changes the module's {changed_name}"


def _get_changed_name(node: ast.AST) -> str:
    """Return the name of the value that a node changes in place; empty if there is none."""
    match node:
        case ast.Call(func=ast.Attribute(value=ast.Name(id=name), attr=verb)) if verb in CHANGERS:
            return name
        case ast.Subscript(value=ast.Name(id=name), ctx=ast.Store() | ast.Del()):
            return name
    return ""


def undocumented(tree: ast.Module) -> Iterator[str]:
    """Every public function has a docstring."""
    if not ast.get_docstring(tree):
        yield "1: the module says nothing of itself"
    for function, _ in list_public_functions(tree):
        if not function.name.startswith("_") and not ast.get_docstring(function):
            yield f"{function.lineno}: {function.name} says nothing of itself"


def hiding_errors(tree: ast.Module) -> Iterator[str]:
    """A docstring names the errors that the function raises itself."""
    for function, docstring in list_public_functions(tree):
        nodes = list(list_own_nodes(function))
        raised = {get_name(node.exc) for node in nodes if isinstance(node, ast.Raise) and node.exc is not None}
        caught = {get_name(n) for h in nodes if isinstance(h, ast.ExceptHandler) and h.type for n in ast.walk(h.type)}
        for error in sorted(raised - caught - {*VERDICTS, "Exit"}) if is_called_by_others(function) else ():
            # `raise error` with a lower-case name passes on an error of another function.
            if error[:1].isupper() and not re.search(rf"\b{error}\b|\b[Rr]aises?\b", docstring):
                yield f"{function.lineno}: {function.name} does not say that it raises {error}"


def without_unit(tree: ast.Module) -> Iterator[str]:
    """Numbers of seconds or bytes have their unit in their name or docstring."""
    for function, docstring in list_public_functions(tree):
        arguments = [*function.args.posonlyargs, *function.args.args, *function.args.kwonlyargs]
        for name, annotation in [(function.name, function.returns), *((a.arg, a.annotation) for a in arguments)]:
            if is_called_by_others(function) and _lacks_unit(name, annotation) and not UNIT.search(docstring):
                yield f"{function.lineno}: {name} of {function.name} is a number of what?"
    for class_ in (node for node in ast.walk(tree) if isinstance(node, ast.ClassDef)):
        for node in class_.body:
            if isinstance(node, ast.AnnAssign) and _lacks_unit(get_name(node.target), node.annotation):
                documentation = f"{ast.get_docstring(class_)} {ast.unparse(node)}"
                if not UNIT.search(documentation):
                    yield f"{node.lineno}: {get_name(node.target)} of {class_.name} is a number of what?"
    for line in tree.body:
        if isinstance(line, ast.Assign) and isinstance(line.value, ast.Constant):
            for name in map(get_name, line.targets):
                if _lacks_unit(name, ast.Name(type(line.value.value).__name__)):
                    yield f"{line.lineno}: {name} is a number of what?"


def _lacks_unit(name: str, annotation: ast.AST | None) -> bool:
    words = name.lower().strip("_").split("_")
    types = {get_name(node) for node in ast.walk(annotation)} if annotation else set()
    is_number = types & {"int", "float"} and not types & {"str", "dict", "Mapping", "list", "tuple", "Callable"}
    return bool(is_number) and words[-1] in (*QUANTITIES, *BOUNDS) and any(word in QUANTITIES for word in words)


# Rules over all steps together


def unobserving(modules: Mapping[str, ast.Module]) -> list[str]:
    """Return every Then step that cannot fail, and every When step that does nothing, as `MODULE.FUNCTION`.

    A step fails by an assertion or by NotTested; other errors make a scenario inconclusive. A Then step may leave
    the assertion to functions of `modules` that it calls.
    """
    bodies = {f"{module}.{f.name}": f for module, tree in modules.items() for f in list_functions(tree)}
    references = {module: _map_references(module, tree) for module, tree in modules.items()}
    uses = {name: set(_list_used_functions(body, references[name.rpartition(".")[0]])) for name, body in bodies.items()}
    checking = {name for name, body in bodies.items() if any(map(_is_verdict, list_own_nodes(body)))}
    while callers := {name for name in bodies.keys() - checking if uses[name] & checking}:
        checking |= callers
    findings = []
    for name, body in bodies.items():
        words = {get_name(decorator) for decorator in body.decorator_list}
        does_nothing = not any(isinstance(node, ast.Call | ast.Raise | ast.Assert) for node in list_own_nodes(body))
        if ("then" in words and name not in checking) or ("when" in words and does_nothing):
            findings.append(name)
    return sorted(findings)


def _is_verdict(node: ast.AST) -> bool:
    if isinstance(node, ast.Raise):
        return node.exc is not None and get_name(node.exc) in VERDICTS
    # A bare `assert x is not None` is for the type checker and does not check the target.
    return isinstance(node, ast.Assert) and not (node.msg is None and ast.unparse(node.test).endswith(" is not None"))


def _map_references(module: str, tree: ast.Module) -> dict[str, str]:
    """Map the names of a module to what they refer to, as full dotted names."""
    references = {node.name: f"{module}.{node.name}" for node in tree.body if isinstance(node, Function)}
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom) and node.module:
            references |= {alias.asname or alias.name: f"{node.module}.{alias.name}" for alias in node.names}
    return references


def _list_used_functions(body: Function, references: Mapping[str, str]) -> Iterator[str]:
    """Yield the full names of the functions that a function refers to."""
    for node in ast.walk(body):
        match node:
            case ast.Name(id=name) if name in references:
                yield references[name]
            case ast.Attribute(value=ast.Name(id=module), attr=name) if module in references:
                yield f"{references[module]}.{name}"


def undefined(steps: Iterable[Any], definitions: Iterable[Any]) -> list[str]:
    """Return steps of scenarios with no definition, or with several."""
    all_definitions = list(definitions)
    matches = [(s, [d for d in all_definitions if d.type == s.type and d.parser.is_matching(s.name)]) for s in steps]
    return sorted(
        {f"{len(fitting)} definitions fit “{s.type} {s.name}”" for s, fitting in matches if len(fitting) != 1}
    )


def unused(steps: Iterable[Any], definitions: Iterable[Any]) -> list[str]:
    """Return definitions that no scenario uses."""
    used_steps = [(step.type, step.name) for step in steps]
    return [
        f"“{d.type} {d.parser.name}” is no scenario's"
        for d in definitions
        if not any(type_ == d.type and d.parser.is_matching(name) for type_, name in used_steps)
    ]


# Rules over features


def retyped(feature: str, values: Iterable[str]) -> list[str]:
    """Return the lines of a feature that repeat values of an environment, which belong in its file only.

    Text in quotation marks is exempt: it quotes the design document.
    """
    findings = []
    for number, line in enumerate(feature.splitlines(), 1):
        unquoted = re.sub(r"“[^”]*”|\"[^\"]*\"", "", line)
        findings += [
            f"{number}: {value} is the environment's"
            for value in values
            if re.search(rf"(?<![\w.-]){re.escape(value)}(?![\w-]|\.\w)", unquoted)
        ]
    return findings


def particulars(environment: Mapping[str, Any]) -> set[str]:
    """Return the values that belong in an environment's file only: addresses, hosts, names and VM IDs of machines."""
    values: set[str] = set()

    def visit(key: str, value: object) -> None:
        if isinstance(value, Mapping):
            for inner_key, inner in value.items():
                visit(str(inner_key), inner)
        elif isinstance(value, list):
            for inner in value:
                visit(key, inner)
        elif isinstance(value, str | int) and not isinstance(value, bool):
            text = str(value)
            values.update(re.findall(r"\d+\.\d+\.\d+\.\d+(?:/\d+)?", text))
            values.update(re.findall(r"https?://([\w.-]+)", text))
            if key in ("vmid", "pool", "advertisement", "public_host", "bridge", "account_id", "zone_id", "export"):
                values.add(text)

    visit("", environment)
    machines = environment.get("machines", [])
    return values | {str(machine["name"]) for machine in machines}


def ill_formed(scenario: ScenarioTemplate, promises: Collection[str], layers: Collection[str]) -> Iterator[str]:
    """Yield what is wrong with the promises, the tags or the length of a scenario.

    The feature's description must name the promises. A scenario has one tag for its layer, and one of `MANNERS`.
    """
    tags = get_tags(scenario)
    claimed = tags & set(promises)
    if not claimed and scenario.name not in WITHOUT_PROMISE:
        yield "is no evidence for any promise"
    for description, allowed in (("layer", layers), ("manner", MANNERS)):
        if len(present := tags & set(allowed)) != 1:
            yield f"has {len(present)} tags of a {description}, expected one"
    cited = set(re.findall(r"\w+", scenario.feature.description))
    if uncited := claimed - cited:
        yield f"is evidence for {', '.join(sorted(uncited))}, which its feature does not open with"
    background = len(scenario.all_background_steps)
    if background > 4 or not 1 <= len(scenario.steps) - background <= 5:
        yield f"has {len(scenario.steps) - background} steps after {background} of its background"
