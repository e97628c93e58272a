# SPDX-License-Identifier: Apache-2.0
"""A rank of a job that ./run hurts. It does the same on every library.

./run calls live() in a process of its own. Other libraries need another interpreter or an
MPI launcher, which run this file with the task as JSON. The rank writes lines to a named pipe: its
number, the time by the monotonic clock, a word, and what belongs to it.

    up PID        it has met the others, and works from now on
    calls         it has computed for long, and makes its next call
    goes_on       it has made some more calls
    told TEXT     a call has failed
    not_freed TEXT
                  the same for a communicator that it frees. The next call must fail too
    wrong TEXT    a call has succeeded with a wrong result
    left          after that, all communicators are free
"""

import array, ctypes, itertools, json, mmap, os, signal, sys, time

PATIENCE = 180  # seconds after which a process ends itself, whatever happens
MESSAGE = 1000


class Hocket:
    """The calls of hocket.h themselves, as a C program makes them."""

    def __init__(self, task):
        self.c = ctypes.CDLL(task["path"])
        self.c.hk_last_error.restype = ctypes.c_char_p
        pointer, size, number = ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int
        tail = [pointer] * 3  # comm, options, request
        for name, arguments in {
            "hk_comm_create_env": [pointer, pointer],
            "hk_comm_dup": [pointer, pointer],
            "hk_comm_create_group": [pointer, pointer, number, number, pointer],
            "hk_comm_destroy": [pointer],
            "hk_last_error": [pointer],
            "hk_all_reduce": [pointer, pointer, size, number, pointer, *tail],
            "hk_barrier": tail,
            "hk_send": [pointer, size, number, number, *tail],
            "hk_recv": [pointer, size, number, number, *tail],
            "hk_group_start": [pointer],
            "hk_group_end": [pointer, pointer],
        }.items():
            getattr(self.c, name).argtypes = arguments
        self.rank, self.ranks = task["rank"], task["ranks"]
        floats = ctypes.c_float * task["count"]
        self.out = floats.from_buffer(array.array("f", [self.rank + 1.0]) * task["count"])
        self.sum = floats()

    def call(self, name, *arguments, comm=None):
        if getattr(self.c, name)(*arguments):
            raise RuntimeError(self.c.hk_last_error(comm).decode())

    def create(self):
        comm = ctypes.c_void_p()
        self.call("hk_comm_create_env", ctypes.byref(comm), None)
        return comm

    def duplicate(self, comm):
        copy = ctypes.c_void_p()
        self.call("hk_comm_dup", comm, ctypes.byref(copy), comm=comm)
        return copy

    def group(self, comm):
        """Of all ranks, but made without a message."""
        group, ranks = ctypes.c_void_p(), (ctypes.c_int * self.ranks)(*range(self.ranks))
        self.call(
            "hk_comm_create_group", comm, ranks, self.ranks, 0, ctypes.byref(group), comm=comm
        )
        return group

    def free(self, comm):
        self.call("hk_comm_destroy", comm)

    def barrier(self, comm):
        self.call("hk_barrier", comm, None, None, comm=comm)

    def all_reduce(self, comm):
        f32, add = 10, 256  # HK_F32, HK_SUM
        count = len(self.out)
        self.call("hk_all_reduce", self.out, self.sum, count, f32, add, comm, None, None, comm=comm)
        return self.sum[0], self.sum[count - 1]

    def check_sum(self, comm, step, finish):
        """Checks every element of a sum that differs from step to step. Returns whether it is
        correct, and whether any rank has set `finish`.
        """
        f32, add, count = 10, 256, len(self.out)
        x = array.array("f", [self.rank + step]) * count + array.array("f", [finish])
        at = x.buffer_info()[0]
        self.call("hk_all_reduce", at, at, count + 1, f32, add, comm, None, None, comm=comm)
        finish, due = x.pop(), array.array("f", [sum(range(step, step + self.ranks))]) * count
        return x.tobytes() == due.tobytes(), finish > 0

    def pass_on(self, comm):
        """To the next rank, and from the one before."""
        f32, count = 10, min(len(self.out), MESSAGE)
        after, before = (self.rank + 1) % self.ranks, (self.rank - 1) % self.ranks
        self.call("hk_group_start", comm, comm=comm)
        self.call("hk_send", self.out, count, f32, after, comm, None, None, comm=comm)
        self.call("hk_recv", self.sum, count, f32, before, comm, None, None, comm=comm)
        self.call("hk_group_end", comm, None, comm=comm)


class Gloo:
    """As torch.distributed uses it. The ranks meet by a file, so that any of them can die."""

    def __init__(self, task):
        import torch, torch.distributed

        self.rank, self.ranks = task["rank"], task["ranks"]
        self.dist, self.file = torch.distributed, f"{task['folder']}/store"
        self.out = torch.full((task["count"],), self.rank + 1.0)

    def create(self):
        self.dist.init_process_group(
            "gloo", f"file://{self.file}", rank=self.rank, world_size=self.ranks
        )
        return self.dist.group.WORLD

    def duplicate(self, group):
        return self.dist.new_group(backend="gloo")

    group = duplicate

    def free(self, group):
        self.dist.destroy_process_group(group)

    def barrier(self, group):
        self.dist.barrier(group)

    def all_reduce(self, group):
        result = self.out.clone()
        self.dist.all_reduce(result, group=group)
        return result[0].item(), result[-1].item()

    def pass_on(self, group):
        out, result = self.out[:MESSAGE], self.out[:MESSAGE].clone()
        send = self.dist.isend(out, (self.rank + 1) % self.ranks, group)
        self.dist.recv(result, (self.rank - 1) % self.ranks, group)
        send.wait()


class Mpi:
    """Any MPI library, by mpi4py: what fails raises an exception."""

    def __init__(self, task):
        from mpi4py import MPI

        self.mpi, self.rank, self.ranks = MPI, MPI.COMM_WORLD.rank, task["ranks"]
        self.out = array.array("f", [self.rank + 1.0]) * task["count"]
        self.sum = array.array("f", self.out)

    def create(self):
        return self.mpi.COMM_WORLD.Dup()

    def duplicate(self, comm):
        return comm.Dup()

    def group(self, comm):
        return comm.Create_group(comm.group)

    def free(self, comm):
        comm.Free()

    def barrier(self, comm):
        comm.Barrier()

    def all_reduce(self, comm):
        comm.Allreduce(self.out, self.sum)
        return self.sum[0], self.sum[-1]

    def pass_on(self, comm):
        after, before = (self.rank + 1) % self.ranks, (self.rank - 1) % self.ranks
        out = self.out[:MESSAGE]
        comm.Sendrecv(out, after, recvbuf=self.sum[:MESSAGE], source=before)


LIBRARIES = {"hocket": Hocket, "gloo": Gloo, "mpi": Mpi}


class Rank:
    def __init__(self, task):
        self.task, self.pipe = task, os.open(task["folder"] + "/said", os.O_WRONLY)
        self.library = LIBRARIES[task["library"]](task)
        with open(task["folder"] + "/doing", "r+b") as file:
            self.doing = mmap.mmap(file.fileno(), 0)

    def say(self, word, text=""):
        line = f"{self.library.rank} {time.monotonic():.6f} {word} {text}"
        os.write(self.pipe, line.replace("\n", " ").encode()[:2000] + b"\n")

    def __getattr__(self, name):
        """The library's call. What it is remains readable if the rank dies in it."""
        call, letter = getattr(self.library, name), name[0].encode()

        def marked(*arguments):
            self.doing[self.library.rank] = letter[0]
            result = call(*arguments)
            self.doing[self.library.rank] = b"-"[0]
            return result

        return marked

    def sums(self, comm):
        due = self.library.ranks * (self.library.ranks + 1) / 2
        for got in self.all_reduce(comm):
            if got != due:
                self.say("wrong", f"all_reduce: {got} instead of {due}")

    def let_go(self, comm):
        try:
            self.free(comm)
        except Exception as e:
            self.say("not_freed", e)

    def act(self, comms, k):
        """One turn of what this job does."""
        comm, act = comms[k % len(comms)], self.task["act"]
        if act == "barrier":
            self.barrier(comm)
        elif act == "pass_on":
            self.pass_on(comm)
        elif act == "communicators":
            comms.append(self.duplicate(comm) if k % 2 else self.group(comm))
            self.sums(comms[-1])
            self.let_go(comms.pop())
        elif act == "meet":
            self.let_go(comms.pop())
            comms.append(self.create())
        else:
            self.sums(comm)
            time.sleep(0.003 if act == "pause" else 0)

    def work(self, comms):
        comms.append(self.create())
        while len(comms) < self.task["communicators"]:
            comms.append(self.duplicate(comms[0]))
        self.barrier(comms[0])
        self.say("up", os.getpid())
        if self.library.rank == self.task["parent"] and os.fork() == 0:
            signal.alarm(PATIENCE)
            while True:  # a child that holds copies of all descriptors, as a data loader does
                signal.pause()
        if self.library.rank == self.task["computes"]:
            until = time.monotonic() + self.task["compute_seconds"]
            while time.monotonic() < until:
                pass
            self.say("calls")
        for k in itertools.count():
            self.act(comms, k)
            if k == 3:
                self.say("goes_on")
            if self.task.get("finishes") and k % 4 == 3:
                finish = os.path.exists(self.task["folder"] + "/finish")
                correct, finish = self.library.check_sum(comms[0], k % 1000, finish)
                if not correct:
                    self.say("wrong", f"all_reduce in step {k}")
                if finish:
                    return

    def live(self):
        comms = []
        try:
            self.work(comms)
        except Exception as e:
            self.say("told", e)
        for comm in comms:
            self.let_go(comm)
        self.say("left")


def live(task):
    signal.alarm(PATIENCE)
    Rank(task).live()


if __name__ == "__main__":
    live(json.loads(sys.argv[1]))
