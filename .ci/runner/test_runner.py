"""Runs a copy of .ci/run in a small repository, whose steps only note that they have run."""

import fnmatch
import os
import re
import shutil
import signal
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

import plan
import records
import sizes

ROOT = Path(__file__).parents[2]
PATIENCE_S = 120

PLAN = """
DEFAULT = (
    Step("build", prepares=True),
    Step("tests", ("build",), EVERYTHING),
    Step("loom", reads=("rings/*",), uses_engine=False, skips_unchanged=True),
)
FULL = (
    Step("soak", ("build",), programs=("tool",), lane=COMPUTING, is_seeded=True),
    Step("cluster", reads=CLUSTER),
)
CHANGED = (subject("sanitizer", *crates("rings")), subject("fuzz", *crates("wire")))
ALL = (*DEFAULT, *FULL, *CHANGED, Step("brief", limit_s=0.1))
GROUPS = {}
"""
# A test gives a step more to do with a file of its name in the folder `do`, which is outside the repository.
STEPS = 'echo "$1" >>../ran; [[ ! -e ../do/$1 ]] || source "../do/$1"'
FULL = {"build", "tests", "loom", "soak", "cluster"}


def until(condition):
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.01)


def is_running(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


class Sandbox(unittest.TestCase):
    def setUp(self):
        self.work = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.repository = self.work / "repository"
        shutil.copytree(ROOT / ".ci", self.repository / ".ci")
        self.write("tests/cache.sh", (ROOT / "tests/cache.sh").read_text())
        self.write(".ci/runner/plan.py", (ROOT / ".ci/runner/plan.py").read_text() + PLAN)
        self.write(".ci/steps.sh", STEPS)
        self.write(".gitignore", "/target\n")
        self.write("rings/lib.rs", "")
        self.write("../bin/tool", "1").chmod(0o755)
        self.write("../bin/rustc", "#!/bin/sh\necho 1.95").chmod(0o755)
        subprocess.run(["git", "init", "-q"], cwd=self.repository, check=True)
        self.env = {
            "PATH": f"{self.work}/bin:{os.environ['PATH']}",
            "HOME": str(self.work),
            "PELTON_CI_CACHE": str(self.work / "cache"),
        }

    def write(self, name, text):
        path = Path(os.path.normpath(self.repository / name))
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def start(self, *words):
        self.write("../ran", "")
        return subprocess.Popen(
            ["bash", ".ci/run", *words], cwd=self.repository, env=self.env, stdout=subprocess.PIPE, text=True
        )

    def finish(self, process, status):
        self.output = process.communicate(timeout=PATIENCE_S)[0]
        self.assertEqual(process.returncode, status, self.output)
        return set((self.work / "ran").read_text().split())

    def ci(self, *words, status=0):
        """Returns the steps that have run."""
        return self.finish(self.start(*words), status)


class RecordsTest(Sandbox):
    def test_a_plain_run_skips_only_the_steps_that_allow_it(self):
        self.assertEqual(self.ci(), {"build", "tests", "loom"})
        self.assertEqual(self.ci(), {"build", "tests"})
        self.assertEqual(self.ci("loom"), {"loom"})

    def test_a_changed_file_reruns_the_steps_that_read_it(self):
        self.assertEqual(self.ci("full"), FULL)
        self.assertEqual(self.ci("full"), set())
        self.write("docs/PAGE.md", "new")
        self.assertEqual(self.ci("full"), {"build", "tests"})
        self.write("tests/cluster/main.py", "new")
        self.assertEqual(self.ci("full"), {"build", "tests", "cluster"})
        self.write("unknown/file", "new")
        self.assertEqual(self.ci("full"), FULL - {"loom"})
        source = self.write("rings/lib.rs", "changed")
        self.assertEqual(self.ci("full"), FULL)
        source.chmod(0o755)
        self.assertEqual(self.ci("full"), FULL)

    def test_a_changed_program_or_variable_reruns_steps(self):
        self.ci("full")
        self.write("../bin/tool", "22")
        self.assertEqual(self.ci("full"), {"build", "soak"})
        self.write("../bin/rustc", "#!/bin/sh\necho 1.96")
        self.assertEqual(self.ci("full"), FULL)
        self.env["PELTON_SIM_SEEDS"] = "1"
        self.assertEqual(self.ci("full"), FULL)

    def test_full_resumes_with_the_failed_step(self):
        failure = self.write("../do/soak", "exit 7")
        self.assertEqual(self.ci("full", status=1), FULL)
        self.assertRegex(self.output, r"soak +\d+ +\d+  FAILED with status 7")
        self.assertEqual(self.ci("full", status=1), {"build", "soak"})
        failure.unlink()
        self.assertEqual(self.ci("full"), {"build", "soak"})

    def test_changed_runs_the_campaigns_of_the_crates_that_have_changed(self):
        self.assertEqual(self.ci("changed"), {"sanitizer", "fuzz"})
        self.write("crates/broker/lib.rs", "new")
        self.assertEqual(self.ci("changed"), set())
        self.write("crates/wire/lib.rs", "new")
        self.assertEqual(self.ci("changed"), {"fuzz"})

    def test_changed_needs_no_records_if_it_is_given_a_commit(self):
        self.write("crates/wire/lib.rs", "old")
        for words in (["add", "."], ["-c", "user.name=t", "-c", "user.email=t@localhost", "commit", "-qm", "t"]):
            subprocess.run(["git", *words], cwd=self.repository, check=True)
        self.assertEqual(self.ci("changed", "HEAD"), set())
        self.write("crates/rings/new.rs", "")
        self.assertEqual(self.ci("changed", "HEAD"), {"sanitizer"})
        (self.repository / "crates/wire/lib.rs").unlink()
        self.assertEqual(self.ci("changed", "HEAD"), {"fuzz"})
        self.assertEqual(self.ci("changed", "no-such-commit", status=2), set())

    def test_a_smaller_budget_does_not_stand_for_the_usual_one(self):
        self.env["PELTON_CI_BUDGET"] = "0"
        self.ci("full")
        del self.env["PELTON_CI_BUDGET"]
        self.assertEqual(self.ci("full"), {"build", "soak"})

    def test_a_failure_erases_an_earlier_pass(self):
        self.ci("loom")
        self.write("../do/loom", "exit 1")
        self.ci("loom", status=1)
        self.assertIn("loom", self.ci(status=1))

    def test_a_pass_is_not_recorded_if_a_test_was_skipped(self):
        self.env["CI"] = "false"
        self.write("../do/loom", "echo skipped: requires a tool")
        self.ci("loom")
        self.assertIn("loom", self.ci())

    def test_a_pass_is_not_recorded_if_an_input_changed_meanwhile(self):
        edit = self.write("../do/loom", "echo edited >rings/lib.rs")
        self.ci("loom")
        edit.unlink()
        self.write("rings/lib.rs", "")
        self.assertIn("loom", self.ci())


class QueueTest(Sandbox):
    def test_a_failed_build_stops_only_the_steps_that_need_it(self):
        self.write("../do/build", "echo the cause; exit 1")
        self.assertEqual(self.ci(status=1), {"build", "loom"})
        self.assertIn("=== build\nthe cause", self.output)
        self.assertIn("=== the end of build\nthe cause", self.output)

    def test_a_failed_test_is_named_although_many_lines_follow_it(self):
        failure = "test rates::exact ... FAILED\nthread 'rates::exact' (7) panicked at rates.rs:9:5:\n19 of 20"
        self.write("../do/tests", f'echo "{failure}"; seq 100; exit 101')
        self.ci("tests", status=1)
        self.assertIn(f"=== the first failures of tests\n{failure}\n\n", self.output)

    def test_steps_run_at_the_same_time(self):
        fifo = self.work / "fifo"
        os.mkfifo(fifo)
        self.write("../do/tests", f"echo >{fifo}")
        self.write("../do/loom", f"read <{fifo}")
        self.assertEqual(self.ci(), {"build", "tests", "loom"})

    def test_a_waiting_campaign_runs_beside_a_computing_one_of_lower_priority(self):
        fifo = self.work / "fifo"
        os.mkfifo(fifo)
        self.env["PELTON_CI_JOBS"] = "1"
        self.write("../do/soak", f"nice >{fifo}")
        self.write("../do/cluster", f"(($(cat {fifo}) > $(nice) || $(nice) == 19))")
        self.assertEqual(self.ci("soak", "cluster"), {"build", "soak", "cluster"})

    def test_each_run_prints_a_new_seed_that_can_be_given_again(self):
        def seed():
            self.ci("soak")
            (printed,) = set(re.findall(r"PELTON_CI_SEED=(\d+)", self.output))
            self.assertIn(f"got {printed}\n", self.output)
            return printed

        self.write("../do/soak", "echo got $PELTON_CI_SEED")
        first = seed()
        self.assertNotEqual(seed(), first)
        self.env["PELTON_CI_SEED"] = first
        self.assertEqual(seed(), first)
        self.env["PELTON_CI_SEED"] = "-1"
        self.assertEqual(self.ci("soak", status=2), set())

    def test_ctrl_c_ends_every_descendant_and_records_nothing(self):
        child = "sh -c 'echo $$ >>../pids; exec sleep 600' &\n"
        script = self.write("../do/loom", f"trap 'exit 0' TERM\n{child} timeout 600 {child} setsid {child} wait")
        pids = self.write("../pids", "")
        process = self.start("loom")
        until(lambda: len(pids.read_text().split()) == 3)
        process.send_signal(signal.SIGINT)
        self.finish(process, 130)
        self.assertEqual([pid for pid in pids.read_text().split() if is_running(pid)], [])
        script.unlink()
        self.assertIn("loom", self.ci())

    def test_a_step_that_hangs_fails(self):
        self.write("../do/brief", "sleep 600")
        self.ci("brief", status=1)
        self.assertIn("brief: timed out", self.output)

    def test_an_unknown_step_runs_nothing(self):
        self.assertEqual(self.ci("loom", "lomo", status=2), set())


class CacheTest(Sandbox):
    def bash(self, script):
        result = subprocess.run(
            ["bash", "-euo", "pipefail", "-c", f"source .ci/install.sh; {script}"],
            cwd=self.repository,
            env=self.env,
            capture_output=True,
            text=True,
            timeout=PATIENCE_S,
            check=False,
        )
        return result.returncode, result.stderr.split()

    def test_a_tool_is_installed_again_after_a_failure_or_for_another_version(self):
        installer = 'install_it() { mkdir "$1" && echo installing && [[ -e ../works ]]; }; use install_it '
        self.assertEqual(self.bash(installer + "1"), (1, ["installing"]))
        self.write("../works", "")
        self.assertEqual(self.bash(installer + "1"), (0, ["installing"]))
        self.assertEqual(self.bash(installer + "1"), (0, []))
        self.assertEqual(self.bash(installer + "2"), (0, ["installing"]))

    def test_only_the_dependencies_of_a_successful_build_are_restored(self):
        lock = '[[package]]\nname = "pelton"\n\n[[package]]\nname = "io-uring"\nsource = "registry+x"\n'
        for name in ("Cargo.toml", "Cargo.lock", "benches/peers/Cargo.lock", ".cargo/config.toml"):
            self.write(name, lock)
        theirs, ours = "a" * 16, "b" * 16
        kept = {f"build/io-uring/{theirs}/fingerprint/lib", f"build/io-uring/{theirs}/out/libio_uring-{theirs}.rlib"}
        debug = self.repository / "target/debug"

        def build(command):
            return self.bash(f"target=$PWD/target; with_saved_dependencies $target/debug {command}")[0]

        def restored_after(command):
            for name in (*kept, f"build/pelton/{ours}/fingerprint/lib", f"build/pelton/{ours}/out/libpelton-{ours}.rlib"):
                self.write(f"target/debug/{name}", "")
            build(command)
            return restored()

        def restored():
            shutil.rmtree(debug, ignore_errors=True)
            build("false")
            return {str(path.relative_to(debug)) for path in debug.glob("*/**/*") if path.is_file()}

        # A directory that the cache has not created is never saved.
        self.assertEqual(restored_after("true"), set())
        self.assertEqual(restored_after("false"), set())
        self.assertEqual(restored_after("true"), kept)
        self.write("../bin/rustc", "#!/bin/sh\necho 1.96")
        self.assertEqual(restored(), set())


class BudgetTest(Sandbox):
    def rounds(self, budget, arguments, command="true"):
        """Returns the status, and the first seed of each round. A round takes 10 s of a pretended clock."""
        script = f"""target=target; source .ci/full.sh
            children_cpu_s() {{ echo "$clock"; }}
            one_round() {{ clock=$((clock + 10)); echo "got $PELTON_SIM_FIRST"; {command}; }}
            clock=500; in_rounds {arguments} one_round"""
        env = self.env | {"PELTON_CI_SEED": "7000", "PELTON_CI_BUDGET": str(budget)}
        result = subprocess.run(["bash", "-euc", script], cwd=self.repository, env=env, capture_output=True, text=True, check=False)
        return result.returncode, [int(seed) for seed in re.findall(r"got (\d+)", result.stdout)]

    def test_rounds_take_consecutive_seeds_until_another_would_exceed_the_share(self):
        self.assertEqual(self.rounds(1, "60 1 100"), (0, [7000, 7100, 7200]))

    def test_the_least_number_of_rounds_runs_without_a_budget(self):
        self.assertEqual(self.rounds(0, "60 2 100"), (0, [7000, 7100]))

    def test_a_failed_round_ends_the_campaign(self):
        self.assertEqual(self.rounds(1, "60 2 100", command="false"), (1, [7000]))


class SizesTest(unittest.TestCase):
    def test_a_crate_may_grow_by_two_percent(self):
        self.assertEqual(sizes.check({"a": 1020, "b": 1}, {"a": 1000, "b": 1000}), [])
        self.assertEqual(sizes.check({"a": 1021}, {"a": 1000}), ["a has 1,021 bytes of code, over 2% more than 1,000"])

    def test_every_crate_needs_a_baseline_and_every_baseline_a_crate(self):
        self.assertEqual(sizes.check({"a": 1}, {"b": 1}), ["b has a baseline, but was not built", "a has no baseline"])


class TestLimitTest(Sandbox):
    """tests/limit.sh, through which Cargo starts each test binary."""

    def start_hanging_test(self, limit):
        """Returns the process once the test has started a child, or has reached its limit."""
        binary = self.write("api-0123456789abcdef", "#!/bin/sh\nsleep 600 &\necho started\nwait")
        binary.chmod(0o755)
        env = self.env | {"PELTON_TEST_LIMIT": limit}
        process = subprocess.Popen([ROOT / "tests/limit.sh", binary], env=env, stdout=subprocess.PIPE, text=True)
        process.stdout.readline()
        return process

    def assert_ends_with_its_children(self, process, status):
        # The children inherit the pipe, so the output ends only when all of them have exited.
        process.communicate(timeout=PATIENCE_S)
        self.assertEqual(process.returncode, status)

    def test_a_test_that_hangs_is_ended_with_its_children(self):
        self.assert_ends_with_its_children(self.start_hanging_test("1"), 124)

    def test_ctrl_c_ends_a_test_with_its_children(self):
        process = self.start_hanging_test("0")
        process.send_signal(signal.SIGINT)
        self.assert_ends_with_its_children(process, 128 + signal.SIGTERM)

    def test_ctrl_c_ends_the_children_even_if_timeout_does_not_pass_it_on(self):
        # This stand-in drops the options and the duration, and becomes the test in a new process
        # group. So a signal to it reaches no child, as with the real program just after its fork.
        self.write("../bin/timeout", '#!/bin/sh\nshift 3\nexec setsid "$@"').chmod(0o755)
        self.test_ctrl_c_ends_a_test_with_its_children()

    def test_other_programs_have_no_limit(self):
        env = self.env | {"PELTON_TEST_LIMIT": "0.001"}
        self.assertEqual(subprocess.call([ROOT / "tests/limit.sh", "sh", "-c", "sleep 0.1; exit 3"], env=env), 3)


class PlanTest(unittest.TestCase):
    def test_every_step_has_a_function(self):
        for script, steps in (("steps", plan.DEFAULT), ("full", plan.FULL + plan.OTHERS), ("changed", plan.CHANGED)):
            functions = (ROOT / f".ci/{script}.sh").read_text()
            self.assertEqual([step.name for step in steps if f"\n{step.name}() {{" not in functions], [])

    def test_steps_need_only_earlier_steps_and_all_that_those_need(self):
        for index, step in enumerate(plan.ALL):
            self.assertLessEqual(set(step.needs), {it.name for it in plan.ALL[:index] if set(it.needs) <= set(step.needs)})

    def test_every_step_runs_again_when_its_commands_change(self):
        for name in (".ci/steps.sh", ".ci/full.sh", "tests/limit.sh"):
            self.assertEqual([step.name for step in plan.DEFAULT + plan.FULL if not records.is_input(step, name)], [])
        self.assertEqual([step.name for step in plan.CHANGED if not records.is_input(step, ".ci/changed.sh")], [])

    def test_every_pattern_of_inputs_matches_a_file(self):
        files = subprocess.check_output(["git", "ls-files"], cwd=ROOT, text=True).splitlines()
        patterns = {*plan.SPECIAL, *(pattern for step in plan.ALL for pattern in step.reads)}
        self.assertEqual([pattern for pattern in patterns if not fnmatch.filter(files, pattern)], [])

    def test_every_mutant_belongs_to_a_step(self):
        lists = "".join(path.read_text() for path in (ROOT / "tests/mutants").iterdir())
        chosen = " ".join(re.findall(r'CRATES="?([a-z ]+?)"? bash', (ROOT / ".ci/changed.sh").read_text())).split()
        self.assertEqual(set(re.findall(r"^crates/(\w+)/", lists, re.MULTILINE)), set(chosen))

    def test_the_seeded_campaigns_share_the_whole_budget(self):
        shares = re.findall(r"in_rounds (\d+) ", (ROOT / ".ci/full.sh").read_text())
        self.assertEqual((len(shares), sum(map(int, shares))), (sum(step.is_seeded for step in plan.ALL), 100))

    def test_the_guide_names_every_step_that_checks_something(self):
        named = set(re.findall(r"`(\w+)`", (ROOT / "CONTRIBUTING.md").read_text()))
        named |= {name for group in named for name in plan.GROUPS.get(group, ())}
        self.assertEqual([step.name for step in plan.ALL if not step.prepares and step.name not in named], [])
