"""`jobrunner docs` prints and searches the manual, without a database."""

import re

import pytest

from docpages import quoted_links
from incli import run
from jobrunner.cli import manual
from servers.cluster import ROOT

ADDRESS = "docs/operate/alerts.md#runnervanished"


def docs(*arguments):
    code, printed, complaint = run("", "docs", *arguments)
    assert (code, complaint) == (0, "")
    return printed


def test_contents_list_every_page_for_users():
    listed = set(re.findall(r"^  (\S+)  \S", docs(), re.MULTILINE))
    assert listed == {name for name in manual.files() if name.endswith(".md")} - {manual.CONTENTS}
    assert "docs/start/quickstart.md" in listed


@pytest.mark.parametrize("typed", [ADDRESS, f"{ADDRESS}.", f"({ADDRESS}),", f"see {ADDRESS}.", ADDRESS[5:]])
def test_address_prints_only_its_section_however_it_was_pasted(typed):
    assert re.findall(r"^#+ (.*)", docs(typed), re.MULTILINE) == ["RunnerVanished"]


@pytest.mark.parametrize("typed", ["alerts.md#RunnerVanished", "docs/operate/alerts#runnervanished"])
def test_address_may_be_typed_from_memory(typed):
    assert docs(typed) == docs(ADDRESS)


def test_section_includes_its_subsections():
    printed = docs("docs/operate/upgrades.md#checklists")
    assert re.findall(r"^## (.*)", printed, re.MULTILINE) == ["Checklists"]
    assert "\n### " in printed


def test_comment_in_an_example_does_not_end_the_section():
    page = (ROOT / "docs/start/quickstart.md").read_text(encoding="utf-8")
    comment = re.search(r"```python\n(# \w+\.py)\n", page)[1]
    [section, *_] = [each for each in manual.sections("docs/start/quickstart.md") if comment in each.text]
    assert section.level == 2
    assert docs(section.address).count("```") % 2 == 0


def test_every_link_in_a_message_or_a_printed_page_can_be_printed():
    links = quoted_links("--", "sql", "runner/jobrunner", ":!*.md")
    for page in manual.files():
        if page.endswith(".md"):
            links |= set(re.findall(r"\]\((docs/(?!development/|example/)\S+?\.md\b[^)]*)\)", docs(page)))
    assert len(links) > 500
    assert all(manual.read(link).startswith("#") for link in links)


def test_file_to_copy_is_printed_unchanged():
    assert docs("docs/reference/alerts.yml") == (ROOT / "docs/reference/alerts.yml").read_text(encoding="utf-8")


def test_search_lists_the_sections_that_have_every_word():
    addresses = [line.split()[0] for line in docs("PGBOUNCER", "transaction").splitlines()]
    assert "docs/operate/connection-poolers.md" in [address.partition("#")[0] for address in addresses[:5]]
    assert all("pgbouncer" in (text := docs(address).lower()) and "transaction" in text for address in addresses)


def test_search_skips_the_middle_of_a_word_and_the_target_of_a_link():
    texts = [re.sub(r"\]\(\S*?\)", "", section.text) for section in manual.search(["rate"])]
    assert texts
    assert all(re.search(r"(\b|_)rate", text, re.IGNORECASE) for text in texts)


def test_search_takes_an_option_as_a_word():
    assert "docs/operate/runners.md" in docs("--grace")


@pytest.mark.parametrize(
    ("typed", "code", "remedy"),
    [
        ("docs/operate/nowhere.md", 2, "`jobrunner docs` lists the pages"),
        ("docs/../pyproject.toml", 2, "`jobrunner docs` lists the pages"),
        ("docs/operate/alerts.md#nowhere", 2, "`jobrunner docs docs/operate/alerts.md` prints the whole page"),
        ("workflows.md", 2, "use docs/reference/workflows.md or docs/write-jobs/workflows.md"),
        ("zzyzx", 1, "try fewer"),
    ],
)
def test_what_is_not_in_the_manual_is_an_error_with_a_remedy(typed, code, remedy):
    got, printed, complaint = run("", "docs", typed)
    assert (got, printed) == (code, "")
    assert remedy in complaint
