"""Adds the .proto files to a source distribution, and the package `highwater.v1`, generated from them, to a wheel."""

import tempfile
from pathlib import Path

from grpc_tools import protoc
from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class GenerateStubs(BuildHookInterface):
    def initialize(self, version, build_data):
        root = Path(self.root).resolve()
        proto = root / "proto" if (root / "proto").is_dir() else root.parents[1] / "proto"
        if self.target_name == "sdist":
            included = build_data["force_include"]
            included[str(proto / "highwater/v1")] = "proto/highwater/v1"
            # In a clone, LICENSE is a symbolic link, which would point out of the archive.
            included.pop(str(Path(self.root, "LICENSE")), None)
            included[str((root / "LICENSE").resolve())] = "LICENSE"
            return
        self.stubs = tempfile.TemporaryDirectory()
        out = Path(self.stubs.name)
        outputs = [f"--{kind}_out={out}" for kind in ("python", "pyi", "grpc_python")]
        if protoc.main(["protoc", f"-I{proto}", *outputs, *map(str, sorted(proto.glob("highwater/v1/*.proto")))]):
            raise RuntimeError(f"protoc can't compile the files in {proto}")
        for marker in "__init__.py", "py.typed":
            (out / "highwater/v1" / marker).touch()
        build_data["force_include"][str(out / "highwater")] = "highwater"
