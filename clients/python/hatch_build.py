"""Adds the package `highwater.v1` to the wheel, which protoc generates from /proto."""

import tempfile
from pathlib import Path

from grpc_tools import protoc
from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class GenerateStubs(BuildHookInterface):
    def initialize(self, version, build_data):
        proto = Path(self.root).resolve().parents[1] / "proto"
        self.stubs = tempfile.TemporaryDirectory()
        out = Path(self.stubs.name)
        outputs = [f"--{kind}_out={out}" for kind in ("python", "pyi", "grpc_python")]
        if protoc.main(["protoc", f"-I{proto}", *outputs, *map(str, sorted(proto.glob("highwater/v1/*.proto")))]):
            raise RuntimeError(f"protoc can't compile the files in {proto}")
        for marker in "__init__.py", "py.typed":
            (out / "highwater/v1" / marker).touch()
        build_data["force_include"][str(out / "highwater")] = "highwater"
