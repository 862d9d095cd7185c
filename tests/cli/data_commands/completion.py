"""Presses Tab in an interactive shell on a pseudo-terminal: `completion.py SHELL`.

Each line of standard input has the keys to type and, after a NUL, what the command must print.
"""

import os
import pty
import select
import sys
import time

WAIT_SECONDS = 30

# The command line of each shell, and how it loads the completion.
SHELLS = {
    "bash": ("bash --norc --noprofile -i", 'eval "$(znode --generate complete-bash)"'),
    "zsh": (
        "zsh -f -i",
        "znode --generate complete-zsh > _znode; fpath=($PWD $fpath); autoload compinit; compinit -u -D",
    ),
    "fish": ("fish --no-config -i", "znode --generate complete-fish | source"),
}

command, setup = SHELLS[sys.argv[1]]
cases = [line.rstrip("\n").split("\0") for line in sys.stdin]
pid, terminal = pty.fork()
if pid == 0:
    os.environ.update(HOME=os.getcwd(), TERM="vt100", INPUTRC="/dev/null")
    os.execvp(sys.argv[1], command.split())


def expect(text, keys):
    """Waits until the shell has printed `text`, and drops what it has printed up to there."""
    global screen
    deadline = time.monotonic() + WAIT_SECONDS
    while text.encode() not in screen:
        ready, _, _ = select.select([terminal], [], [], max(deadline - time.monotonic(), 0))
        assert ready, "no %r after %r in %r" % (text, keys, screen)
        screen += os.read(terminal, 65536)
    screen = screen.split(text.encode(), 1)[1]


# The quotes keep the echo of this line from looking like the prompt.
prompt = "function fish_prompt; echo rea''dy:; end" if sys.argv[1] == "fish" else "PS1=rea''dy:"
screen = b""
os.write(terminal, ("%s; %s\n" % (setup, prompt)).encode())
for keys, output in cases:
    expect("ready:", keys)
    # A shell may erase output that does not end with a newline.
    os.write(terminal, (keys + " ; echo\n").encode())
    expect(output, keys)
os.close(terminal)
os.waitpid(pid, 0)
