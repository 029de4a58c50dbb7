#!/usr/bin/env python3
"""Stand-ins for the commands by which runbooks manage machines. The name of the link to this file selects one.

A machine is a directory below $MACHINES. `ssh` runs its command on this computer, with Highwater's paths moved into
that directory. The other commands work only through `ssh`.
"""

import fcntl
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

MOVED_PATHS = re.compile(r"(?<![\w/.-])(?=/(?:var/lib/highwater|var/backups|etc/highwater|etc/systemd))")
DROP_IN = "etc/systemd/system/highwater.service.d/limits.conf"


def ssh(host, *words):
    root = Path(os.environ["MACHINES"], host)
    if not (root / "etc").is_dir():
        sys.exit(f"ssh: Could not resolve hostname {host}")
    if not words:
        sys.exit("ssh: this stand-in has no login shell; use `ssh HOST COMMAND`")
    command = ["bash", "-c", MOVED_PATHS.sub(str(root), " ".join(words))]
    variables = {name: value for name, value in os.environ.items() if not name.startswith("HIGHWATER_")}
    done = subprocess.run(command, cwd=root, env=variables | {"MACHINE": str(root)}, capture_output=True)
    for stream, output in (sys.stdout, done.stdout), (sys.stderr, done.stderr):
        stream.buffer.write(output.replace(bytes(root), b""))
        stream.flush()
    sys.exit(done.returncode)


def is_running():
    """The node inherits a lock on the file `lock`, and so holds it until it exits."""
    with open("lock", "w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


def start():
    if is_running():
        return
    variables = {name: value for name, value in os.environ.items() if not name.startswith("HIGHWATER_")}
    variables |= {path.name: path.read_text() for path in Path("environment").iterdir()}
    command = ["highwater", "server", "--end-with-stdin", "--config", Path("etc/highwater/highwater.toml").absolute()]
    if Path(DROP_IN).exists() and (limit := re.search(r"LimitNOFILE=(\d+)", Path(DROP_IN).read_text())):
        # The limit of this computer applies if it is lower.
        command = ["bash", "-c", f'ulimit -n {limit[1]} 2>/dev/null; exec "$@"', "bash", *command]
    # The only writer of the pipe `power` is runbooks.py, so no node outlives it.
    with open("lock", "w") as lock, open("../power") as power, open("journal", "a") as log:
        fcntl.flock(lock, fcntl.LOCK_EX)
        streams = {"stdin": power, "stdout": log, "stderr": log, "pass_fds": [lock.fileno()]}
        Path("pid").write_text(str(subprocess.Popen(command, env=variables, start_new_session=True, **streams).pid))


def stop(with_signal):
    if is_running():
        os.kill(int(Path("pid").read_text()), with_signal)
        with open("lock", "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_SH)


def systemctl(*arguments):
    match arguments:
        case ["start", "highwater"]:
            start()
        case ["stop", "highwater"]:
            stop(signal.SIGTERM)
        case ["restart", "highwater"]:
            stop(signal.SIGTERM)
            start()
        case ["kill", "--signal=KILL", "highwater"]:
            stop(signal.SIGKILL)
        case ["is-active" | "status", "highwater"]:
            running = is_running()
            print("active" if running else "inactive")
            sys.exit(0 if running else 3)
        case ["set-environment", assignment]:
            name, value = assignment.split("=", 1)
            Path("environment", name).write_text(value)
        case ["unset-environment", name]:
            Path("environment", name).unlink(missing_ok=True)
        case ["daemon-reload"]:
            pass
        case _:
            sys.exit(f"systemctl: this stand-in does not support {' '.join(arguments)}")


def journalctl(*arguments):
    lines = Path("journal").read_text().splitlines(keepends=True)
    count = int(arguments[arguments.index("-n") + 1]) if "-n" in arguments else len(lines)
    sys.stdout.writelines(lines[-count:])


def mount(mount_point):
    if not Path("unmounted-disk").exists():
        sys.exit(f"mount: {mount_point}: no disk is waiting to be mounted")
    shutil.move(mount_point, "hidden-by-the-mount")
    shutil.move("unmounted-disk", mount_point)


def timedatectl(*arguments):
    if arguments != ("set-ntp", "true"):
        sys.exit("timedatectl: this stand-in supports only `set-ntp true`")
    Path("clock-360-days-behind").unlink(missing_ok=True)


COMMANDS = {command.__name__: command for command in (ssh, systemctl, journalctl, mount, timedatectl)}

if __name__ == "__main__":
    name = Path(sys.argv[0]).name
    if name != "ssh":
        os.chdir(os.environ.get("MACHINE") or sys.exit(f"{name}: use `ssh HOST {name} ...`"))
    COMMANDS[name](*sys.argv[1:])
