"""Follows a page of the documentation as a reader would. Usage: run.py PAGE PROGRAM [SECONDS_PER_STEP]

All commands of the page run in one bash, in an empty directory and in namespaces of their own. substitutes.sh has
every difference from a reader's shell. The language of a code block says what the block is:

    sh        commands, which must succeed, and must print nothing unless the next block is `text`
    text      the whole output of these commands; `...` matches any part of a line, or alone any number of lines
    console   commands that begin with `$ `, each followed by its output

A comment above a block changes that. Any other code block fails the test.

    <!-- test: retry -->          repeat until the output matches: for commands that wait for something to happen
    <!-- test: fails -->          a command of the block must fail
    <!-- test: save as FILE -->   the block, in any language, is a file

A page in docs/guides is not a story, so only its examples for clients are run, against a site made by `primer init`.
These are the `sh` blocks with curl or mosquitto's clients, and the Prometheus job. See site.sh.
`<!-- test: skip -->` excludes a block that needs another configuration.
"""

import os
import re
import select
import shlex
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
BLOCK = re.compile(r"^(?:<!-- test: ([^\n]*) -->\n+)?```([^\n]*)\n(.*?)^```$", re.M | re.S)
UNPARSED = re.compile(r"(?:```|~~~|<!-- test|\n\n {4}).*")


class Failure(Exception):
    """The page is malformed, or a command does not do what the page shows."""


@dataclass
class Step:
    line: int
    commands: str
    hint: str = ""
    output: str = ""


def parse(page):
    if unparsed := UNPARSED.search(BLOCK.sub("", page)):
        raise Failure(f"this block or comment would be ignored: {unparsed[0].strip()}")
    steps = []
    previous_language = None
    for block in BLOCK.finditer(page):
        hint, language, body = block.groups("")
        line = page.count("\n", 0, block.start(3)) + 1
        if hint.startswith("save as "):
            steps.append(Step(line, f"printf %s {shlex.quote(body)} >{hint.removeprefix('save as ')}\n"))
        elif hint not in ("", "retry", "fails"):
            raise Failure(f"line {line}: unknown hint: {hint}")
        elif language == "sh":
            steps.append(Step(line, body, hint))
        elif language == "text" and previous_language == "sh" and not hint:
            steps[-1].output = body
        elif language == "console" and body.startswith("$ "):
            for command, output in re.findall(r"^\$ (.*\n)((?:(?!\$ ).*\n)*)", body, re.M):
                steps.append(Step(line, command, hint, output))
        else:
            raise Failure(f"line {line}: this block is neither commands, nor their output, nor a file")
        previous_language = language
    if not steps:
        raise Failure("the page has no commands")
    return steps


def parse_guide(page):
    steps = [Step(0, 'source "$WORKSPACE/tests/tutorials/site.sh"\n', output="...")]
    for block in BLOCK.finditer(page):
        hint, language, body = block.groups("")
        line = page.count("\n", 0, block.start(3)) + 1
        if language == "sh" and re.search(r"^(curl|mosquitto_[ps]ub) ", body, re.M) and hint != "skip":
            steps.append(Step(line, body, output="..."))
        elif language == "yaml" and "scrape_configs" in body:
            steps.append(Step(line, f"scrape {shlex.quote(body)}\n", output="..."))
    return [*steps, Step(0, "stop_site\n")]


def normalized_lines(text):
    """Drops empty lines and repeated spaces, because the width of a table's columns depends on its values."""
    return [" ".join(line.split()) + "\n" for line in text.splitlines() if line.strip()]


def matches(shown, printed):
    pattern = ""
    for line in normalized_lines(shown):
        pattern += r"(?:.*\n)*" if line == "...\n" else ".*".join(map(re.escape, line.split("...")))
    return re.fullmatch(pattern, "".join(normalized_lines(printed))) is not None


class Shell:
    """The reader's terminal. Variables, the working directory and background jobs last from step to step."""

    def __init__(self, scratch, program):
        self.scratch = scratch
        for folder in ("bin", "home"):
            (scratch / folder).mkdir()
        (scratch / "bin/primer").symlink_to(program)
        environment = {
            "PATH": f"{scratch}/bin:{os.environ['PATH']}",
            "HOME": scratch / "home",
            "SCRATCH": scratch,
            "TESTED": program,
            "PYTHON": sys.executable,
            "WORKSPACE": HERE.parent.parent,
        }
        # bash is the first process of its namespace, so the kernel kills all other processes with it.
        self.bash = subprocess.Popen(
            ["unshare", "-rmnpf", "--kill-child", "bash"],
            cwd=scratch / "home", env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
        )

    def run(self, commands, seconds):
        """Returns the outcome ("succeeds", "fails" or "does not return") and the output of the commands."""
        (self.scratch / "step").write_text(commands)
        (self.scratch / "output").write_text("")
        script = """outcome=succeeds; trap outcome=fails ERR
                    source "$SCRATCH/step" </dev/null >>"$SCRATCH/output" 2>&1; echo $outcome"""
        print(script, file=self.bash.stdin, flush=True)
        has_returned = select.select([self.bash.stdout], [], [], seconds)[0]
        outcome = self.bash.stdout.readline().strip() if has_returned else ""
        return outcome or "does not return", (self.scratch / "output").read_text()

    def close(self):
        self.bash.kill()
        self.bash.communicate()


def follow(step, shell, seconds):
    deadline = time.monotonic() + seconds
    expected = "fails" if step.hint == "fails" else "succeeds"
    while True:
        outcome, printed = shell.run(step.commands, seconds)
        if outcome == expected and matches(step.output, printed):
            return
        if step.hint != "retry" or time.monotonic() > deadline:
            raise Failure(
                f"line {step.line}:\n{step.commands}"
                f"--- on the page, this {expected} and prints:\n{step.output}"
                f"--- here, it {outcome} and prints:\n{printed}"
            )
        time.sleep(0.5)


def main(page, program, seconds=180):
    with tempfile.TemporaryDirectory(prefix="primer-tutorial-") as scratch:
        shell = Shell(Path(scratch), Path(program).resolve())
        try:
            setup = Step(0, 'source "$WORKSPACE/tests/tutorials/substitutes.sh"\n')
            no_job_is_left = Step(0, "jobs -r\n")
            steps = (parse_guide if Path(page).parent.name == "guides" else parse)(Path(page).read_text())
            for step in [setup, *steps, no_job_is_left]:
                follow(step, shell, float(seconds))
        except Failure as failure:
            for log in Path(scratch).rglob("*.log"):
                print(f"--- end of {log.name}:", *log.read_text().splitlines()[-20:], sep="\n", flush=True)
            sys.exit(f"{page}: {failure}")
        finally:
            shell.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
