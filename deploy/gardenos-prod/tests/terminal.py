#!/usr/bin/python3
"""An operator's terminal.

    terminal.py TEXT COMMAND...   runs the command, answers its questions with yes, and closes the terminal at TEXT
"""

import contextlib
import os
import pty
import select
import signal
import sys
import time


class Terminal:
    def __init__(self, command, env=None):
        self.said = ""
        self.pid, self.fd = pty.fork()
        if not self.pid:
            signal.signal(signal.SIGINT, signal.SIG_DFL)
            signal.signal(signal.SIGHUP, signal.SIG_DFL)
            os.execvpe(command[0], command, env or os.environ)

    def expect(self, text, answer=None):
        answered = 0
        while text not in self.said:
            chunk = b""
            with contextlib.suppress(OSError):
                if select.select([self.fd], [], [], 600)[0]:
                    chunk = os.read(self.fd, 4096)
            assert chunk, f"the output ends before {text!r}:\n{self.said}"
            self.said += chunk.decode(errors="replace")
            if answer and self.said.count("[y/N]") > answered:
                answered += 1
                self.type(answer)

    def type(self, text):
        os.write(self.fd, text.encode())

    def close(self):
        os.close(self.fd)
        # As the login shell does for its jobs.
        os.killpg(self.pid, signal.SIGHUP)

    def status(self):
        return os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])


if __name__ == "__main__":
    terminal = Terminal(sys.argv[2:])
    terminal.expect(sys.argv[1], "y\n")
    # A hangup discards an answer that has not been read.
    time.sleep(2)
    terminal.close()
    print(terminal.said.replace("\r", ""))
    sys.exit(terminal.status())
