"""Kills examples/cpp while jobs are in flight. Each job that it has confirmed must run or still be queued.

Usage: service.py JOB_SERVICE RUST_READER KILLS
"""

import contextlib
import random
import socket
import subprocess
import sys
from pathlib import Path

IN_FLIGHT = 32


@contextlib.contextmanager
def running(program, rate):
    """Yields the process and its address. Jobs that run are appended to the file `done`."""
    with (
        open("done", "ab") as done,
        subprocess.Popen([program, "data", "0", str(rate)], stdout=done, stderr=subprocess.PIPE, text=True) as process,
    ):
        try:
            log = ""
            while not (line := process.stderr.readline()).startswith("listening on"):
                assert line, log
                log += line
            yield process, ("127.0.0.1", int(line.split(":")[1]))
        finally:
            process.kill()
        log += process.stderr.read()
        assert "Sanitizer" not in log, log
        # A kill can cut the last line, which must not spoil the next one.
        done.write(b"\n")


def submit(address, text):
    with socket.create_connection(address) as client, client.makefile() as answers:
        client.sendall(text.encode())
        client.shutdown(socket.SHUT_WR)
        return [answer.split()[0] for answer in answers]


def kill_under_load(program, run, answers_before_kill):
    """Returns the confirmed jobs. The rate alternates, so that some kills find a backlog and others acks."""
    confirmed = []
    with (
        running(program, 100_000 if run % 2 else 20) as (process, address),
        socket.create_connection(address) as client,
        client.makefile() as answers,
    ):
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        client.sendall("".join(f"<{run}.{job}>\n" for job in range(IN_FLIGHT)).encode())
        with contextlib.suppress(ConnectionResetError):
            for job, answer in enumerate(answers):
                assert answer.startswith("stored "), answer
                confirmed.append(f"<{run}.{job}>")
                if job < answers_before_kill:
                    client.sendall(f"<{run}.{job + IN_FLIGHT}>\n".encode())
                else:
                    process.kill()
        assert process.wait() == -9, process.stderr.read()
    return confirmed


def stop_cleanly(program):
    """Leaves a backlog. Only a normal exit runs the leak checker."""
    jobs = [f"<last.{job}>" for job in range(3000)]
    with running(program, 1) as (process, address):
        with socket.create_connection(address) as leaving:
            leaving.sendall(b"unread\n" * 100)
        assert submit(address, "\n".join(jobs) + "\ncut") == ["stored"] * len(jobs) + ["refused"]
        assert submit(address, "x" * 65_537) == ["refused"]
        process.terminate()
        assert process.wait() == 0, process.stderr.read()
    return jobs


def main(program, reader, kills):
    moments = random.Random(1)
    confirmed = [job for run in range(int(kills)) for job in kill_under_load(program, run, moments.randrange(300))]
    last = stop_cleanly(program)
    done = Path("done").read_text().split()
    queued = subprocess.check_output([reader, "data", "jobs", "workers"], text=True).split()
    lost = {*confirmed, *last} - {*done, *queued}
    assert done and queued and not lost, lost
    print(f"{kills} kills: none of {len(confirmed)} confirmed jobs was lost; Rust read a backlog of {len(queued)}")


if __name__ == "__main__":
    main(*sys.argv[1:])
