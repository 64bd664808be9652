"""Generate the package `dynakv/v1` from the protos. Run this script after every change to them.

The output is committed and is never edited by hand. `tests/test_generated.py` fails if it is out of
date. The directories below `proto` mirror the package path, so the generated imports are correct.

Use the oldest supported grpcio-tools, which the `dev` extra pins. Newer protobuf runtimes accept
its output, but older runtimes reject the output of a newer generator.
"""  # noqa: INP001 - a script, not part of a package

import sys
from pathlib import Path

from grpc_tools import protoc

PROTO = Path(__file__).resolve().parent
PACKAGE = Path("dynakv", "v1")
INIT = '"""Generated from `proto/dynakv/v1` by `proto/generate.py`. Do not edit."""\n'


def generate(out: Path) -> list[Path]:
    """Generate the modules below `out` and return their paths. Exit if protoc fails."""
    sources = sorted(str(p.relative_to(PROTO)) for p in (PROTO / PACKAGE).glob("*.proto"))
    arguments = [
        f"-I{PROTO}",
        f"--python_out={out}",
        f"--pyi_out={out}",
        f"--grpc_python_out={out}",
    ]
    if protoc.main(["protoc", *arguments, *sources]) != 0:
        raise SystemExit("protoc failed; see its message above")
    (out / PACKAGE / "__init__.py").write_text(INIT)
    return sorted(p for p in (out / PACKAGE).iterdir() if p.is_file())


if __name__ == "__main__":
    target = Path(sys.argv[1]) if len(sys.argv) > 1 else PROTO.parent
    for path in generate(target):
        sys.stdout.write(f"{path}\n")
