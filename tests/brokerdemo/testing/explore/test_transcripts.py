"""Runs as transcripts: what a simulated program does, what `explore` does in return, and why the run ends.

In `transcripts/`, a line that begins with `>` holds the program's actions, and the lines after it are what follows.
After changing a rule, regenerate them by running this file with `TRANSCRIPTS=write`, and review the diff.
"""

import os
from pathlib import Path

import pytest

from brokerdemo.testing.explore.state.run_states import Step
from brokerdemo.testing.explore.verdicts.long_waits import control_grace
from brokerdemo.testing.judge.fates import Kind as Fate
from tests.brokerdemo.testing.explore.simulated_service import ORDERS, Service, clean_runs, idle_for
from tests.brokerdemo.testing.explore.simulated_shapes import NUMBERS, Api, api, learned, ship

FILES = sorted((Path(__file__).parent / "transcripts").glob("*.txt"))


def batch_job_runs():
    def work(job):
        job.bill(0)
        job.exit(0)

    clean, _ = learned(Service, Service.work, inputs=ORDERS, partitions=1)
    work(job := Service(clean, sample=0))
    clean.learn(job.run)
    return clean


PROGRAMS = {
    "service": lambda: (Service, clean_runs()),
    "service-without-commits": lambda: (Service, clean_runs(lambda service: service.work(commits=False))),
    "batch-job": lambda: (Service, batch_job_runs()),
    "source": lambda: (Service, learned(Service, ship)[0]),
    "fed-service": lambda: (Api, api(None).clean),
}


class Transcript:
    def answer(self, line):
        for action in line.split(", "):
            yield from self._act(*action.split())

    def _act(self, verb, *words):
        if verb in ("run", "control"):
            simulation, clean = PROGRAMS[words[0]]()
            self.program = simulation(clean, words[2])
            if verb == "control":
                self.program.run.kafka.grace.period = control_grace(self.program.run)
            self.began_ms = self.program.now_ms
            yield self._line(f"starts {clean.baseline.kind}, with {self.program.run.kafka.input.records_fed} inputs")
            return
        program = self.program
        first, _, last = (words or ["0"])[0].partition("-")
        indexes = range(int(first) - 1, int(last or first))
        match verb:
            case "reads":
                program.join(offset=indexes.start)
                program.read(indexes.start, indexes.stop, connection=f"process {len(program.starts_ns)}")
            case "bills":
                program.write("invoices", *(f"invoice {NUMBERS[index]}" for index in indexes), key=None)
            case "ships":
                program.write("lines", *(NUMBERS[index] for index in indexes))
            case "relays":
                list(map(program.store, indexes))
            case "accepts":
                program.accept(skip=range(12))
            case "commits":
                program.commit(indexes.stop)
            case "fault":
                program.trigger_fault(str(program.run.point))
            case "sleeps":
                assert idle_for(program, int(first))
            case "exits":
                program.exit(int(first))
                yield from self._follow()
            case "waits":
                yield from self._follow()

    def _follow(self):
        program, kafka = self.program, self.program.run.kafka
        match program.wait():
            case Step.FEED:
                indexes = program.run.next_batch
                yield self._line(f"feeds inputs {indexes.start + 1}-{indexes.stop}")
                program.feed_next()
            case Step.KILL:
                program.exit(-9)
                program.start()
                yield self._line("kills the program, and starts it again")
            case Step.END:
                result = program.failures()
                facts = [f"idle for {kafka.activity.idle_ns(program.now_ns) / 1e9:.1f} s"]
                if kafka.input.topics:
                    facts.append("input committed" if kafka.input.is_all_committed else "input not committed")
                missing = len(kafka.output.findings.having(Fate.LOST, Fate.PENDING))
                facts.append(f"{missing} records missing")
                if kafka.grace.was_late:
                    facts.append("some came late")
                yield self._line(f"ends as {program.run.state.name}: {', '.join(facts)}")
                yield self._line(f"verdict: {result if isinstance(result, str) else ', '.join(result)}")

    def _line(self, text):
        return f"{(self.program.now_ms - self.began_ms) / 1000:6.1f} s  {text}"


@pytest.mark.parametrize("file", FILES, ids=lambda file: file.stem)
def test_transcript(file):
    transcript, lines = Transcript(), []
    for line in file.read_text().splitlines():
        if not line.startswith(" "):
            lines.append(line)
        if line.startswith(">"):
            lines += transcript.answer(line[1:])
    text = "\n".join(lines) + "\n"
    if os.environ.get("TRANSCRIPTS") == "write":
        file.write_text(text)
    assert text == file.read_text()
