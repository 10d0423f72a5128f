"""`python _launch.py PARENT_PID PROGRAM ARGUMENT...` execs PROGRAM so that Linux kills it when the parent exits.

This is a script because `preexec_fn` is unsafe in a process with threads.
"""

import ctypes
import os
import signal
import sys

PR_SET_PDEATHSIG = 1

if __name__ == "__main__":
    if ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL)) != 0:
        sys.exit("failed to set the broker's parent-death signal (PR_SET_PDEATHSIG)")
    if os.getppid() == int(sys.argv[1]):
        os.execv(sys.argv[2], sys.argv[2:])
