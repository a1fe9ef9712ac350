"""The core neither imports a framework nor asks whether one is loaded. That belongs in `integrations`."""

import ast
import sys
from pathlib import Path

import pytest

from filerules import for_each_file
from servers.cluster import ROOT

PACKAGE = ROOT / "runner" / "jobrunner"
SEAM = {"integrations", "client/frameworks.py", "django", "celery", "web/flask.py"}  # the last mounts the dashboard
CORE = sorted(path for path in PACKAGE.rglob("*.py") if not any(path.is_relative_to(PACKAGE / each) for each in SEAM))
FRAMEWORKS = {"celery", "django", "eventlet", "flask", "gevent", "opentelemetry", "sentry_sdk", "sqlalchemy"}
NOT_LIBRARIES = {*sys.stdlib_module_names, "jobrunner", "sitecustomize", "__main__"}


def packages(nodes: list[ast.expr]) -> set[str]:
    return {node.value.partition(".")[0] for node in nodes if isinstance(node, ast.Constant) and node.value}


def violations(source: str) -> set[str]:
    probed, imported = set(), set()
    for node in ast.walk(ast.parse(source)):
        match node:
            case (
                ast.Subscript(value=ast.Attribute(attr="modules"), slice=name)
                | ast.Compare(left=name, comparators=[ast.Attribute(attr="modules")])
                | ast.Call(func=ast.Attribute(value=ast.Attribute(attr="modules")), args=[name, *_])
            ):
                probed |= packages([name])
            case ast.Call(func=ast.Name(id="import_module") | ast.Attribute(attr="import_module"), args=[name, *_]):
                imported |= packages([name])
            case ast.Import(names=names):
                imported |= {each.name.partition(".")[0] for each in names}
            case ast.ImportFrom(module=str(module)):
                imported.add(module.partition(".")[0])
    return (probed - NOT_LIBRARIES) | (imported & FRAMEWORKS)


@for_each_file(CORE)
def test_core_knows_no_framework(path: Path) -> None:
    assert violations(path.read_text(encoding="utf-8")) == set()


@pytest.mark.parametrize(
    "source",
    [
        "sys.modules['django.db']",
        "sys.modules.get('django', None)",
        "'django.db' not in sys.modules",
        "import_module('django.db')",
        "lazy import django.db",
        "from django.db import connection",
    ],
)
def test_rule_finds_each_form(source: str) -> None:
    assert violations(source) == {"django"}
