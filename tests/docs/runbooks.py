#!/usr/bin/env python3
"""Stages the incidents of incidents.py on real processes, and resolves each with the code blocks of its runbook.

Usage: python3 tests/docs/runbooks.py path/to/highwater [INCIDENT ...] [--verbose]
       python3 tests/docs/runbooks.py path/to/highwater --stage INCIDENT
Needs Linux, jq and a C compiler. --stage only stages the incident, so that you can resolve it yourself.

The blocks of a runbook share one shell. A ```text block is the output of the block before it: its lines must appear in
that order. "..." stands for any text, and times, ids and numbers other than 0 may differ. Blocks with an output are
repeated until they print it under Symptom and Check. Under Steps they run once, and must succeed. A comment right
before a block can have these marks, separated by "; ":
    only in: INCIDENT, INCIDENT    other incidents of the page skip the block
    repeat                         the step is repeated until it prints its output
    not run: REASON
The comment <!-- by hand --> stands for a repair outside Highwater, which the incident defines.
"""

import argparse
import re
import shlex
import signal
import sys
import tempfile
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "python"))

from cluster import until
from incidents import INCIDENTS
from machines import WAIT_S, Machines, Skipped
from run import BLOCK, NOT_RUN, ROOT, SESSIONS, Failed, Session

RUNBOOKS = ROOT / "docs/runbooks"
PARTS = ["Symptom", "Risk", "Steps", "Check"]
ONLY_IN, REPEAT, BY_HAND = "only in: ", "repeat", "<!-- by hand -->"
# The pages that no incident stages, each with the reason.
NOT_STAGED = {"README": "it is the index"}
# What differs between two runs: ids, times, quantities, and other numbers.
VARYING = re.compile(
    r"\b[0-9a-f]{16,}\b|\d{4}-\d\d-\d\d[T ][\d:.]+Z?|\d\d:\d\d(:\d\d)?"
    r"|(\b\d[\d,.]* ?(ms|s|min|h|d|days?|B|[KMGT]iB)\b ?)+|\b(?!0\b)\d+([,.]\d+)*"
)
# A loaded computer can cause notices, which change the text of `cluster health`, but not its verdict.
HEALTHY = re.compile(r"Healthy, no findings.*|the cluster is healthy.*")
MACHINE = re.compile(r"/[\w/.-]*/runbook-\w+/hw-\d")


@dataclass
class Block:
    line: int
    part: str
    code: str
    marks: list
    output: str = ""

    def incidents(self):
        """The incidents to which the block is limited."""
        return [name for it in self.marks if it.startswith(ONLY_IN) for name in it.removeprefix(ONLY_IN).split(", ")]


def read_blocks(page):
    # Blocks in a numbered list are indented.
    text = re.sub(r"(?m)^   ", "", (RUNBOOKS / f"{page}.md").read_text())
    # NUL stands for the added line breaks, which must not change the line numbers.
    text = text.replace(BY_HAND, "```\0repair-hardware\0```")
    blocks = []
    for match in BLOCK.finditer(text.replace("\0", "\n")):
        before = text[: match.start("code")]
        if match["language"] == "text":
            assert blocks and not blocks[-1].output, f"{page}: an output without a command:\n{match['code']}"
            blocks[-1].output = match["code"]
        else:
            part = re.findall(r"(?m)^## (.+)", before)[-1]
            marks = match["mark"].split("; ") if match["mark"] else []
            blocks.append(Block(before.count("\n"), part, match["code"], marks))
    return blocks


def shows(output, expected):
    def normalize(text):
        return "".join(VARYING.sub("#", HEALTHY.sub("Healthy", MACHINE.sub("", text))).split())

    fragments = (re.escape(normalize(fragment)) for fragment in re.split(r"\.\.\.|\n", expected))
    return re.search(".*?".join(filter(None, fragments)), normalize(output)) is not None


def run_block(session, path, block):
    """Runs a block, and returns its output."""
    repeats = block.output and (block.part != "Steps" or REPEAT in block.marks)
    path.write_text(f"(\n{block.code}) || true\n" if repeats else block.code)
    end = time.monotonic() + WAIT_S
    while True:
        earlier = len(session.output())
        try:
            session.run(path, "")
        except Failed as failure:
            raise Failed(f"{failure}. It printed:\n{session.output()[earlier:]}") from None
        output = session.output()[earlier:]
        if shows(output, block.output):
            return output
        if not repeats or time.monotonic() > end:
            raise Failed(f"expected:\n{block.output}It printed:\n{output}")
        time.sleep(0.5)


def follow_runbook(machines, name, transcript):
    page = INCIDENTS[name].page
    session = Session(SESSIONS[""], machines)
    try:
        for block in read_blocks(page):
            if name not in (block.incidents() or [name]) or any(it.startswith(NOT_RUN) for it in block.marks):
                continue
            transcript.append(f"--- docs/runbooks/{page}.md:{block.line}\n{block.code}")
            transcript.append(run_block(session, machines.scratch / "block", block))
    finally:
        session.end()


def test_incident(binary, name, verbose):
    """Stages and resolves an incident. Returns "passed", "skipped" or "failed"."""
    began, transcript, result = time.monotonic(), [], "passed"
    with tempfile.TemporaryDirectory(prefix="runbook-") as scratch, Machines(binary, scratch) as machines:
        try:
            INCIDENTS[name].stage(machines)
            follow_runbook(machines, name, transcript)
            machines.verify()
        except Skipped as reason:
            print(f"SKIPPED {name}: {reason}", flush=True)
            return "skipped"
        except Exception as error:
            result = "failed"
            transcript.append(str(error) if isinstance(error, Failed) else traceback.format_exc())
            for journal in sorted(machines.scratch.glob("hw-*/journal")):
                transcript += [f"--- the log of {journal.parent.name}", *journal.read_text().splitlines()[-15:]]
    details = transcript if verbose or result == "failed" else []
    print("\n".join([f"{name}: {result} after {time.monotonic() - began:.0f} s", *details]), flush=True)
    return result


def page_problems():
    """Yields what is wrong with the form of the runbooks."""
    index = (RUNBOOKS / "README.md").read_text()
    for path in sorted(RUNBOOKS.glob("*.md")):
        if path.stem in NOT_STAGED:
            continue
        names = {name for name, incident in INCIDENTS.items() if incident.page == path.stem}
        blocks = read_blocks(path.stem)
        if not names:
            yield f"{path.name}: no incident stages it"
        if f"]({path.name})" not in index:
            yield f"{path.name}: README.md does not link to it"
        if re.findall(r"(?m)^## (.+)", path.read_text()) not in (PARTS, [*PARTS, "Why"]):
            yield f"{path.name}: its parts are not {', '.join(PARTS)}"
        for name in names:
            checked = {it.part for it in blocks if it.output and name in (it.incidents() or [name])}
            if not checked >= {"Symptom", "Check"}:
                yield f"{path.name}: {name} needs an output under Symptom, and one under Check"
        for block in blocks:
            unknown = [it for it in block.marks if not it.startswith((ONLY_IN, REPEAT, NOT_RUN))]
            for word in [*unknown, *(set(block.incidents()) - names)]:
                yield f"{path.name}:{block.line}: unknown mark or incident {word!r}"


def index_problems():
    """Yields the codes in the index that no finding has."""
    findings = (ROOT / "docs/reference/findings.md").read_text()
    for code in re.findall(r"`([a-z]+(?:_[a-z]+)+)`", (RUNBOOKS / "README.md").read_text()):
        if f"| `{code}` |" not in findings:
            yield f"README.md: there is no finding {code}"


def alert_problems():
    """Yields the alerts that have no runbook, or are not in the index."""
    index = (RUNBOOKS / "README.md").read_text()
    for rule in (ROOT / "deploy/prometheus/alerts.yml").read_text().split("- alert: ")[1:]:
        alert, link = rule.split()[0], re.search(r"runbook_url: (docs/runbooks/(\S+))", rule)
        if not link or not (ROOT / link[1]).is_file():
            yield f"{alert}: its runbook_url is missing, or names no runbook"
        elif link[2] != "README.md" and not re.search(rf"`{alert}`.*\]\({re.escape(link[2])}\)", index):
            yield f"{alert}: README.md has no row with it and {link[2]}"


def rehearse(binary, name):
    with tempfile.TemporaryDirectory(prefix="runbook-") as scratch, Machines(binary, scratch) as machines:
        INCIDENTS[name].stage(machines)
        settings, stop = machines.scratch / "rehearsal.sh", machines.scratch / "stop"
        lines = [f"export {key}={shlex.quote(value)}" for key, value in machines.variables.items()]
        lines += [f'export PATH={machines.tools}:"$PATH"', f"cd {machines.directory}"]
        settings.write_text("\n".join(lines) + "\n")
        print(
            f"The incident is staged on {', '.join(f'hw-{number}' for number in machines.nodes)}. In another shell:\n"
            f"    source {settings}\n"
            "Start with `highwater explain` and docs/runbooks/README.md. `ssh HOST COMMAND` reaches the machines.\n"
            "If a runbook tells you to repair or replace hardware or a network, run `repair-hardware`.\n"
            f"To end, press Ctrl-C. To verify the records first: touch {stop}",
            flush=True,
        )
        until("the stop file", stop.exists, within_s=float("inf"), pause_s=0.5)
        machines.verify()
        print("The topic orders has all records that the runbook promises to keep.")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("incidents", nargs="*", metavar="INCIDENT", help=f"default: all of {', '.join(INCIDENTS)}")
    parser.add_argument("--stage", choices=INCIDENTS, metavar="INCIDENT", help="stage one incident, and wait")
    parser.add_argument("--jobs", type=int, default=8, help="how many incidents run concurrently")
    parser.add_argument("--verbose", action="store_true", help="print each block and its output")
    given = parser.parse_args()
    binary = given.binary.resolve()
    if unknown := set(given.incidents) - set(INCIDENTS):
        parser.error(f"unknown incidents: {', '.join(unknown)}")
    if given.stage:
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        try:
            return rehearse(binary, given.stage)
        except KeyboardInterrupt:
            return None
        except (Skipped, AssertionError) as error:
            sys.exit(f"failed: {error}")
    if problems := [*page_problems(), *index_problems(), *alert_problems()]:
        sys.exit("\n".join(problems))
    with ThreadPoolExecutor(given.jobs) as pool:
        results = list(pool.map(lambda name: test_incident(binary, name, given.verbose), given.incidents or INCIDENTS))
    print(", ".join(f"{results.count(result)} {result}" for result in ("passed", "failed", "skipped")))
    sys.exit("failed" in results)


if __name__ == "__main__":
    main()
