"""Tests the files of `just dist` as a user gets them, and runs the code blocks of docs/getting-started/pytest.md.

Usage: python3 tests/dist/check.py
Needs only Python with venv, so that it runs on every system for which the files are built.
"""

import hashlib
import os
import re
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
DIST = TARGET / "dist"
BLOCK = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)


class Packages(unittest.TestCase):
    def setUp(self):
        self.scratch = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.scratch)

    def output_of(self, *command, **variables):
        env = os.environ | variables
        ran = subprocess.run(command, cwd=self.scratch, env=env, capture_output=True, text=True, timeout=300)
        self.assertEqual(ran.returncode, 0, f"{command}\n{ran.stdout}{ran.stderr}")
        return ran.stdout

    def test_every_file_has_its_checksum(self):
        sums = [f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}" for file in DIST.glob("highwater[-_]*")]
        self.assertCountEqual((DIST / "SHA256SUMS").read_text().splitlines(), sums)

    def test_the_archive_has_the_binary_the_license_and_completions(self):
        (archive,) = set(DIST.glob("*.tar.gz")) - set(DIST.glob("*.image.tar.gz"))
        self.output_of("tar", "-xzf", archive)
        unpacked = self.scratch / archive.name.removesuffix(".tar.gz")
        self.assertIn(self.output_of(unpacked / "highwater", "--version").split()[1], archive.name)
        self.assertEqual((unpacked / "LICENSE").read_text(), (ROOT / "LICENSE").read_text())
        for shell in ["bash", "fish", "zsh"]:
            script = (unpacked / f"completions/highwater.{shell}").read_text()
            self.assertIn("HIGHWATER_COMPLETE", script)
            self.assertNotIn("/highwater", script, "the script names a path of the build machine")

    def test_the_image_loads_and_runs(self):
        archive = next(DIST.glob("*.image.tar.gz"), None) or self.skipTest("no image was built")
        image = self.output_of("docker", "load", "--quiet", "--input", archive).split()[-1]
        version = self.output_of("docker", "run", "--rm", "--network=none", image, "--version")
        self.assertIn(version.split()[1], archive.name)

    def test_the_client_has_the_version_of_the_server(self):
        versions = [wheel.name.split("-")[:2] for wheel in sorted(DIST.glob("*.whl"))]
        self.assertEqual(versions, [["highwater_client", versions[1][1]], ["highwater_server", versions[1][1]]])

    def test_the_client_installs_from_a_source_distribution_and_a_git_url(self):
        (wheel,) = DIST.glob("highwater_client-*.whl")
        constraints = {"PIP_CONSTRAINT": str(ROOT / "tests/python/requirements.txt")}
        self.output_of(sys.executable, "-m", "venv", "venv")
        self.output_of("venv/bin/pip", "install", "build", wheel, **constraints)
        self.output_of("venv/bin/python", "-m", "build", "--sdist", "--outdir=.", ROOT / "clients/python")
        sources = [*self.scratch.glob("highwater_client-*.tar.gz")]
        self.assertEqual(len(sources), 1)
        # pip makes a partial clone, which can hang if the source is a shallow repository, as in CI.
        repository = self.scratch / "repository"
        for directory in "clients/python", "proto":
            shutil.copytree(ROOT / directory, repository / directory)
        shutil.copy(ROOT / "Cargo.toml", repository)
        git = ["git", "-C", repository, "-c", "user.name=test", "-c", "user.email=test@example.org"]
        for command in ["init"], ["config", "uploadpack.allowFilter", "true"], ["add", "."], ["commit", "-m", "test"]:
            self.output_of(*git, *command)
        sources.append(f"git+{repository.as_uri()}#subdirectory=clients/python")
        for source in sources:
            self.output_of("venv/bin/pip", "uninstall", "--yes", "highwater-client")
            self.output_of("venv/bin/pip", "install", "--no-cache-dir", source, **constraints)
            version = self.output_of("venv/bin/python", "-c", "import highwater_client as it; print(it.__version__)")
            self.assertEqual(version.strip(), wheel.name.split("-")[1])

    def test_the_wheel_works_as_its_page_says(self):
        blocks = BLOCK.findall((ROOT / "docs/getting-started/pytest.md").read_text())
        examples = "\n\n".join(code for language, code in blocks if language == "python")
        commands = "".join(code for language, code in blocks if not language)
        (self.scratch / "test_orders.py").write_text(examples)
        (self.scratch / "target").symlink_to(TARGET)
        self.output_of(sys.executable, "-m", "venv", "venv")
        versions = str(ROOT / "tests/python/requirements.txt")
        output = self.output_of("bash", "-ec", f"source venv/bin/activate\n{commands}", PIP_CONSTRAINT=versions)
        self.assertIn(f" {examples.count('def test_')} passed", output)
        # This run does not activate the environment, so the binary is not on the PATH.
        self.output_of("venv/bin/pytest", "-W", "error", shutil.copy(ROOT / "tests/dist/test_plugin.py", self.scratch))


unittest.main()
