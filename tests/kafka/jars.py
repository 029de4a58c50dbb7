"""Extracts the Java client from the Python package that contains it (requirements-java.txt), and prints its class path.
Usage: jars.py DIRECTORY_OF_THE_PACKAGE DIRECTORY_FOR_JARS"""

import re
import sys
import zipfile
from pathlib import Path

WANTED = re.compile(r"/(kafka-clients|slf4j-api|lz4-java)-[\d.]+\.jar$")

package, directory = next(Path(sys.argv[1]).glob("*.whl")), Path(sys.argv[2])
directory.mkdir(exist_ok=True)
jars = []
with zipfile.ZipFile(package) as files:
    for name in filter(WANTED.search, files.namelist()):
        jars.append(directory / Path(name).name)
        jars[-1].write_bytes(files.read(name))
assert len(jars) == 3, f"{package} has {jars}"
print(":".join(map(str, jars)))
