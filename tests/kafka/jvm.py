"""Compiles and runs the programs with the Java client.

HIGHWATER_KAFKA_CLIENTS_JARS is the class path of kafka-clients and slf4j. run.sh sets it if there is a JDK. With
`/opt/kafka/libs/*`, the directory of a whole Kafka, its command line tools are tested, too.
"""

import functools
import os
import subprocess
import tempfile
from glob import glob
from pathlib import Path

JARS = os.environ.get("HIGHWATER_KAFKA_CLIENTS_JARS")
HAS_TOOLS = any("kafka-tools" in jar for path in (JARS or "").split(":") for jar in glob(path))
SOURCES = Path(__file__).parent / "java"


class Java:
    def __init__(self, directory, program):
        """Compiles the program into the directory."""
        self.class_path = f"{JARS}:{directory}"
        self.program = program
        subprocess.run(
            ["javac", "-cp", JARS, "-sourcepath", SOURCES, "-d", directory, SOURCES / f"{program}.java"], check=True
        )

    def command(self, *arguments):
        return [
            "java",
            "-Dorg.slf4j.simpleLogger.defaultLogLevel=error",
            "-cp",
            self.class_path,
            self.program,
            *arguments,
        ]


@functools.cache
def compiled(program):
    """Compiles the program once for all tests of this process."""
    directory = tempfile.TemporaryDirectory()
    java = Java(directory.name, program)
    # The directory is deleted when nothing refers to it any more.
    java.directory = directory
    return java
