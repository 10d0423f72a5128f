"""Benchmarks Primer against other brokers and updates docs/performance.md, its charts and the README.

Each section's results are saved in a JSON file, so you can rerun a single section, or regenerate the pages without
running anything. Requires Linux and `strip`. Uses only the Python standard library.
"""

import argparse
import json
import os
import resource
import shutil
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pages
from measure import FULL, SECTIONS, SMOKE, Bench
from programs import Programs, binary_of, describe_machine

ROOT = Path(__file__).resolve().parents[3]


def parse_options():
    parser = argparse.ArgumentParser(prog="python3 tests/scale/performance", description=__doc__)

    def add_path(name, default, meaning):
        parser.add_argument(name, type=Path, metavar="PATH", default=default, help=f"{meaning} (default: {default})")

    add_path("--programs", ROOT / "target/dist", "directory containing primer and primer-bench")
    add_path("--peers", ROOT / "target/peers", "directory created by tests/scale/install-peers; searched before PATH")
    add_path("--flashmq", "flashmq", "FlashMQ binary; optional for a smoke run")
    add_path("--node", "node", "Node.js binary used to run Node-RED")
    add_path("--node-red", ROOT / "target/interop/node_modules/node-red/red.js", "Node-RED entry script")
    add_path("--disk", "/var/tmp", "directory for broker data; must be on a block device")
    add_path("--results", ROOT / "target/performance", "directory for the raw results")
    add_path("--output", ROOT, "directory to write README.md and docs/ to")
    parser.add_argument("--smoke", action="store_true", help="run tiny workloads in parallel; results are meaningless")
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument("--only", nargs="+", choices=SECTIONS, help="run only these sections, keeping other results")
    choice.add_argument("--render", action="store_true", help="only regenerate the pages from saved results")
    return parser.parse_args()


def prepare_environment(disk, peers):
    """Sets the environment variables and open file limit that child processes inherit."""
    os.environ["TMPDIR"] = str(disk.resolve())
    # Debian installs servers in directories that are not on a regular user's PATH.
    os.environ["PATH"] = f"{peers.absolute() / 'bin'}:{os.environ['PATH']}:/usr/sbin:/usr/local/sbin"
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))


def find(program):
    found = shutil.which(program) or sys.exit(f"{program} not found; see docs/performance.md#repeat-the-run")
    return Path(found).absolute()


def find_programs(options):
    if not options.node_red.is_file():
        sys.exit(f"error: {options.node_red} not found\nhint: run .ci/install")
    lacks_flashmq = options.smoke and not shutil.which(options.flashmq)
    mosquitto = find("mosquitto")
    # The libraries are under the same prefix as the binary, such as /usr.
    plugins = binary_of(mosquitto).resolve().parent.parent.glob("lib/*/mosquitto/mosquitto_persist_sqlite.so")
    programs = Programs(
        primer=find(options.programs.absolute() / "primer"),
        bench=find(options.programs.absolute() / "primer-bench"),
        mosquitto=mosquitto,
        sqlite_plugin=next(plugins, None),
        flashmq=None if lacks_flashmq else find(options.flashmq),
        nats=find("nats-server"),
        node=find(options.node),
        node_red=options.node_red.absolute(),
    )
    if skipped := "; ".join(programs.skipped()):
        if not options.smoke:
            sys.exit(f"error: cannot measure {skipped}\nhint: run tests/scale/install-peers")
        print(f"skipped: {skipped}", file=sys.stderr)
    return programs


def run_sections(options):
    """Runs the selected sections. A failed section leaves no results file and does not stop the others."""
    prepare_environment(options.disk, options.peers)
    programs = find_programs(options)
    bench = Bench(programs, SMOKE if options.smoke else FULL)
    setup = {"smoke": options.smoke, "machine": describe_machine(options.disk), **programs.describe()}
    names = options.only or list(SECTIONS)
    options.results.mkdir(parents=True, exist_ok=True)
    for name in names:
        (options.results / f"{name}.json").unlink(missing_ok=True)

    def run(name):
        began = time.monotonic()
        try:
            runs = list(SECTIONS[name](bench))
        except Exception:
            print(f"section {name} failed:\n{traceback.format_exc()}", file=sys.stderr)
            return
        result = {"date": time.strftime("%Y-%m-%d"), "setup": setup, "runs": runs}
        (options.results / f"{name}.json").write_text(json.dumps(result, indent=1))
        print(f"{name}: {time.monotonic() - began:.0f} s", file=sys.stderr)

    if options.smoke:
        with ThreadPoolExecutor(len(names)) as threads:
            list(threads.map(run, names))
    else:
        for name in names:
            run(name)


def read_results(folder):
    """Returns the results by section. Exits if any are missing or come from a different setup."""
    missing = [name for name in SECTIONS if not (folder / f"{name}.json").exists()]
    if missing:
        sys.exit(f"error: cannot update the pages: results are missing\nhint: rerun with --only {' '.join(missing)}")
    results = {name: json.loads((folder / f"{name}.json").read_text()) for name in SECTIONS}
    newest = max(SECTIONS, key=lambda name: (folder / f"{name}.json").stat().st_mtime)
    stale = [name for name in SECTIONS if results[name]["setup"] != results[newest]["setup"]]
    if stale:
        sys.exit(f"error: setup mismatch with section `{newest}`\nhint: rerun with --only {' '.join(stale)}")
    return results


def main():
    options = parse_options()
    if not options.render:
        run_sections(options)
    pages.write(read_results(options.results), ROOT, options.output)


main()
