#!/usr/bin/env python3
"""Runs every code block of the pages in PAGES in order, as a reader would.

Usage: python3 tests/docs/run.py path/to/highwater [PAGE ...] [--image IMAGE]
Needs cargo, kcat, and Python with venv; the blocks install the rest by pip, in the versions that the other tests use.

A block is run by its language: none is bash, ```python is Python, ```toml and ```rust are an example of the client,
and ```text and ```protobuf are not run. Blocks of one page and language share a process, so that they share what they
define. An invisible comment right before a block can say
    <!-- not run: REASON -->
    <!-- run beside the blocks after it, once it says: TEXT -->
    <!-- prints: TEXT -->
    <!-- with Docker -->, or "with Docker; " before one of the last two
Blocks with Docker run only with --image, and then no others do. IMAGE replaces highwater:latest in them, so that the
test leaves an image with that name alone. tests/containers/run.sh builds the image, and removes the containers.
"""

import argparse
import json
import os
import re
import select
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# The pages of one list share a directory and what runs in it. Each list begins with a new directory, and with free
# ports.
PAGES = [
    ["README.md"],
    [
        "docs/getting-started/first-cluster.md",
        "docs/guides/command-line.md",
        "docs/guides/python-client.md",
        "docs/guides/grpc-clients.md",
        "docs/guides/rust-workers.md",
        "docs/guides/queues.md",
    ],
    [
        "docs/reference/grpc.md",
        "docs/reference/grpc-admin.md",
        "docs/reference/grpc-cluster-configs.md",
        "docs/reference/grpc-metadata.md",
        "docs/reference/grpc-data.md",
        "docs/reference/grpc-insight.md",
        "docs/reference/grpc-coordinator.md",
        "docs/reference/grpc-queues.md",
        "docs/reference/grpc-groups.md",
        "docs/reference/grpc-records.md",
    ],
    ["docs/reference/grpc-backups.md"],
    ["docs/reference/grpc-mirrors.md"],
    ["docs/guides/tiered-storage.md"],
    ["docs/guides/moving-from-kafka.md"],
    ["docs/guides/disaster-recovery.md"],
    ["docs/guides/security.md", "docs/guides/cluster-tls.md"],
]
DOCKER_PAGES = [["README.md", "docs/getting-started/development.md"]]
# The example in crates/client/examples that a page shows, and a text that it must print.
EXAMPLES = {"README.md": ("readme", "stored in partition"), "docs/guides/rust-workers.md": ("queue", "delivery 1")}
BLOCK = re.compile(r"(?:^<!-- (?P<mark>.+?) -->\n)?^```(?P<language>\w*)\n(?P<code>.*?)^```$", re.MULTILINE | re.DOTALL)
NOT_RUN, BESIDE = "not run: ", "run beside the blocks after it, once it says: "
PRINTS, WITH_DOCKER = "prints: ", "with Docker"
BLOCK_TIME_MAX_S = 120
# Each process reads names of files from its standard input, and runs them. After each it writes a line to descriptor
# 3.
SESSIONS = {
    "": ["bash", "-eo", "pipefail", "-c", 'while read -r block; do source "$block" </dev/null; echo done >&3; done'],
    "python": [
        "python",
        "-c",
        "import os, sys\n"
        "for block in sys.stdin:\n"
        "    exec(compile(open(block.strip()).read(), block.strip(), 'exec'))\n"
        "    sys.stdout.flush()\n"
        "    os.write(3, b'done\\n')",
    ],
}


class Failed(Exception):
    pass


class Session:
    """A process that runs one block after the other."""

    def __init__(self, command, place):
        self.log = tempfile.TemporaryFile(dir=place.scratch)
        self.done, told = os.pipe()
        # The shell in between gives the pipe the descriptor 3, whatever its number is here.
        command = ["bash", "-c", f'exec "$@" 3>&{told}', "bash", *command]
        self.process = subprocess.Popen(
            command,
            cwd=place.directory,
            env=place.env,
            stdin=subprocess.PIPE,
            stdout=self.log,
            stderr=subprocess.STDOUT,
            pass_fds=[told],
            start_new_session=True,
        )
        os.close(told)

    def run(self, path, prints):
        earlier = len(self.output())
        self.process.stdin.write(f"{path}\n".encode())
        self.process.stdin.flush()
        ready, _, _ = select.select([self.done], [], [], BLOCK_TIME_MAX_S)
        if not ready:
            raise Failed(f"not done within {BLOCK_TIME_MAX_S} s")
        if not os.read(self.done, 100):
            raise Failed(f"ended with exit code {self.process.wait()}")
        if prints not in self.output()[earlier:]:
            raise Failed(f"it did not print {prints!r}")

    def output(self):
        # The process shares the file's offset, so a seek would make it overwrite its output.
        descriptor = self.log.fileno()
        return os.pread(descriptor, os.fstat(descriptor).st_size, 0).decode(errors="replace")

    def end(self, with_signal=signal.SIGKILL):
        if self.process.poll() is None:
            os.killpg(self.process.pid, with_signal)
        self.process.wait(timeout=BLOCK_TIME_MAX_S)


def source_names():
    """The top-level files and directories of the sources, without those that builds and clusters have created."""
    tracked = subprocess.run(["git", "ls-files"], cwd=ROOT, capture_output=True, text=True)
    if tracked.returncode != 0:
        return sorted(path.name for path in ROOT.iterdir() if path.name not in {".git", "target", "data"})
    return sorted({path.split("/")[0] for path in tracked.stdout.splitlines()})


class Place:
    """A fresh directory that looks like a clone, with the tools on the path."""

    def __init__(self, binary, image, scratch):
        self.image = image
        self.scratch = Path(scratch)
        self.directory = self.scratch / "highwater"
        self.directory.mkdir()
        for name in source_names():
            (self.directory / name).symlink_to(ROOT / name)
        tools = self.scratch / "tools"
        tools.mkdir()
        (tools / "highwater").symlink_to(binary)
        # The pages must name all packages that they use, so they get an empty environment. Only the tools use the
        # shared one.
        shared = subprocess.check_output([ROOT / "tests/install.sh", "python"], text=True).strip()
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", self.scratch / "venv"], check=True)
        write_wrapper(tools / "pip", f"{shared}/bin/pip", "--python", f"{self.scratch}/venv")
        if not shutil.which("grpcurl"):
            write_wrapper(tools / "grpcurl", f"{shared}/bin/python", f"{ROOT}/tests/docs/grpcurl.py")
        # The browser's stand-in fails unless the page loads.
        write_wrapper(tools / "open", "curl", "--fail", "--silent", "--show-error", "--output", os.devnull)
        self.env = os.environ | {
            "PATH": f"{tools}:{self.scratch}/venv/bin:{os.environ['PATH']}",
            "PIP_CONSTRAINT": f"{ROOT}/tests/python/requirements.txt",
            "PIP_QUIET": "1",
            # The contexts that the pages make are not those of whoever runs this.
            "XDG_CONFIG_HOME": f"{self.scratch}/config",
            "PYTHONUNBUFFERED": "1",
        }


def write_wrapper(path, *command):
    """Creates a script that runs `command` with further arguments."""
    path.write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
    path.chmod(0o755)


def run_example(place, page, manifest, code):
    """Runs an example of the client. It must be the same as the example in the sources, and a manifest must resolve."""
    name, says = EXAMPLES[page]
    example = ROOT / f"crates/client/examples/{name}.rs"
    if example.read_text().split("\n", 1)[1] != code:
        raise Failed(f"it is not what {example.relative_to(ROOT)} has after its first line")
    if manifest:
        application = place.directory.parent / "application"
        (application / "src").mkdir(parents=True)
        (application / "src/main.rs").write_text(code)
        (application / "Cargo.toml").write_text(f'[package]\nname = "application"\nedition = "2024"\n\n{manifest}')
        shutil.copy(ROOT / "Cargo.lock", application)
        cargo(application, "tree", "--offline")
    messages = cargo(ROOT, "build", "--workspace", "--example", name, "--message-format=json")
    built = [json.loads(line) for line in messages.splitlines()]
    (binary,) = [it["executable"] for it in built if it.get("target", {}).get("name") == name and it.get("executable")]
    ran = subprocess.run([binary], capture_output=True, text=True, timeout=BLOCK_TIME_MAX_S)
    if ran.returncode != 0 or says not in ran.stdout:
        raise Failed(f"exit code {ran.returncode}: {ran.stdout}{ran.stderr}")


def cargo(directory, *arguments):
    ran = subprocess.run(["cargo", *arguments], cwd=directory, capture_output=True, text=True)
    if ran.returncode != 0:
        raise Failed(f"cargo {arguments[0]}: {ran.stderr}")
    return ran.stdout


def start_beside(place, path, text):
    """Starts a block that runs until Ctrl-C."""
    beside = Session(["bash", str(path)], place)
    end = time.monotonic() + BLOCK_TIME_MAX_S
    while text not in beside.output():
        if beside.process.poll() is not None or time.monotonic() > end:
            beside.end()
            raise Failed(f"it did not say {text!r}:\n{beside.output()}")
        time.sleep(0.05)
    return beside


def run_page(place, page, beside):
    """Runs the blocks of a page.

    Adds those that keep running to `beside`. Returns how many were run, and how many were not.
    """
    text = (ROOT / page).read_text()
    sessions, manifest, counts = {}, "", [0, 0]
    try:
        for number, block in enumerate(BLOCK.finditer(text)):
            language, code, mark = block["language"], block["code"], block["mark"] or ""
            where = f"{page}:{text.count(chr(10), 0, block.start('code'))}"
            if language in ("text", "protobuf") or mark.startswith(WITH_DOCKER) != bool(place.image):
                continue
            if place.image:
                mark, code = (
                    mark.removeprefix(WITH_DOCKER).removeprefix("; "),
                    code.replace("highwater:latest", place.image),
                )
            if mark.startswith(NOT_RUN):
                print(f"{where}: {mark}", flush=True)
                counts[1] += 1
                continue
            began = time.monotonic()
            path = place.scratch / f"{Path(page).stem}-{number}"
            path.write_text(code)
            try:
                if mark.startswith(BESIDE):
                    beside.append(start_beside(place, path, mark.removeprefix(BESIDE)))
                elif language == "toml":
                    manifest = code
                elif language == "rust":
                    run_example(place, page, manifest, code)
                elif language in SESSIONS and (not mark or mark.startswith(PRINTS)):
                    if language not in sessions:
                        sessions[language] = Session(SESSIONS[language], place)
                    sessions[language].run(path, mark.removeprefix(PRINTS))
                else:
                    raise Failed(f"no rule for language {language!r} with comment {mark!r}")
            except Failed as failure:
                said = sessions[language].output() if language in sessions else ""
                raise Failed(f"{where}: {failure}\n{code}\nIt said:\n{said[-6000:]}") from None
            counts[0] += 1
            print(f"{where}: passed in {time.monotonic() - began:.1f} s", flush=True)
    finally:
        for session in sessions.values():
            session.end()
    return counts


def run_together(binary, image, pages):
    """Runs pages in a new directory, and then ends what they have started. Returns the counts of each page."""
    beside = []
    with tempfile.TemporaryDirectory() as scratch:
        try:
            place = Place(binary, image, scratch)
            return [run_page(place, page, beside) for page in pages]
        finally:
            for session in reversed(beside):
                session.end(signal.SIGINT)


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("binary", type=Path)
    parser.add_argument("pages", nargs="*")
    parser.add_argument("--image")
    given = parser.parse_args()
    binary, image, wanted = given.binary.resolve(), given.image, given.pages
    # With this handler the cluster is stopped even if a signal ends this program.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by a signal"))
    chosen = [pages for pages in (DOCKER_PAGES if image else PAGES) if not wanted or set(wanted) & set(pages)]
    try:
        counts = [count for pages in chosen for count in run_together(binary, image, pages)]
    except Failed as failure:
        sys.exit(f"failed: {failure}")
    if not counts or not all(run for run, _ in counts):
        sys.exit("failed: a page without a block that was run")
    print(f"{sum(run for run, _ in counts)} blocks run, {sum(not_run for _, not_run in counts)} not run")


if __name__ == "__main__":
    main()
