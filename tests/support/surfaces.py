"""Reads everything that an operator can: the catalogue's functions and views, the pages, and the commands.

Each reader yields the name of a surface and a text. It takes its list from the product, and fails for a member that it
cannot read.
"""

import re
import shlex
from html import unescape
from itertools import product
from urllib.parse import parse_qsl, urlsplit

import psycopg
from starlette.routing import compile_path

from every_command import left_out
from factories.jobs import rows
from incli import run
from jobrunner.web.pages import VIEWS
from twins.calls import literal

CATALOGUE = """
    select proname as name, coalesce(proargnames[:pronargs], '{}') as names, pronargs - pronargdefaults as required
    from pg_proc
    where pronamespace = 'mdm'::regnamespace and prokind = 'f'
      and (has_function_privilege('mdm_monitor', oid, 'execute') or has_function_privilege('mdm_admin', oid, 'execute'))
    union all
    select relname, null, 0
    from pg_class
    where relnamespace = 'mdm'::regnamespace and relkind in ('r', 'v')
      and (has_any_column_privilege('mdm_monitor', oid, 'select')
        or has_any_column_privilege('mdm_admin', oid, 'select'))
    order by 1"""


def sql_texts(conn, arguments, exempt):
    """Yield the result or error of each call, and roll it back.

    `arguments` has the values to try for each parameter, or for `function.parameter`. Others keep their defaults.
    """
    catalogue = rows(conn, CATALOGUE)
    assert set(exempt) <= {each["name"] for each in catalogue}
    unread = []
    for each in (each for each in catalogue if each["name"] not in exempt):
        name = each["name"]
        given = {p: arguments.get(f"{name}.{p[2:]}", arguments.get(p[2:])) for p in each["names"] or ()}
        given = {p: values for p, values in given.items() if values}
        has_answered, text = False, ""
        for chosen in product(*given.values()):
            pairs = ", ".join(f"{p} => {literal(v)}" for p, v in zip(given, chosen, strict=True))
            source = f"mdm.{name}" if each["names"] is None else f"mdm.{name}({pairs})"
            try:
                with conn.transaction(force_rollback=True):
                    text = str(conn.execute(f"select t::text from {source} t").fetchall())
                has_answered = True
            except psycopg.Error as error:
                text = str(error)
            yield name, text
        if not has_answered:
            unread.append(f"{name}: {text.partition('\n')[0]}")
    assert not unread, "Give these arguments that work, or a reason:\n" + "\n".join(unread)


def page_texts(browser, *paths):
    """Yield each page to which links and forms lead from these, once for each set of parameters' names and job."""
    pending, seen, routes = list(paths), set(), set()
    while pending:
        path = pending.pop()
        parts = urlsplit(path)
        query = dict(parse_qsl(parts.query))
        sort = (parts.path, query.get("job_id"), query.get("status"), frozenset(query) - {"back"})
        matching = [route for route in VIEWS if compile_path(route)[0].fullmatch(parts.path)]
        if sort in seen or not matching:
            continue
        seen.add(sort)
        answer = browser.get(path)
        assert answer.status_code < 500, path
        routes.update(matching if answer.status_code == 200 else ())
        page = unescape(answer.text)
        yield parts.path, page
        pending += map(unescape, re.findall(r'href="(/[^"#]*)', answer.text))
    assert routes == set(VIEWS)


def command_texts(dsn, commands, exempt):
    """Yield the output of each command, as text and as JSON."""
    assert left_out([*commands, *exempt]) == []
    for command in commands:
        code, out, err = run(dsn, *shlex.split(command))
        assert out, f"{command} ended with {code}: {err}"
        yield command, out + err + str(run(dsn, *shlex.split(command), "--json"))
