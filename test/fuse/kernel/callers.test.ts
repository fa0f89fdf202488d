/** A process chooses its own name, which /proc shows above its credentials. */
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { Callers, pendingSignalOf, processOf } from "../../../src/fuse/kernel/callers.ts";
import type { Header } from "../../../src/fuse/kernel/protocol/requests.ts";
import type { PosixOperations } from "../../../src/fuse/operations.ts";
import { ManualClock } from "../../support/manual-clock.ts";

async function whileNamed(name: string, check: (pid: number) => void): Promise<void> {
  const shell = spawn("sh", ["-c", 'printf %s "$0" >/proc/self/comm; echo; read x', name]);
  try {
    await once(shell.stdout, "data");
    check(shell.pid!);
  } finally {
    shell.stdin.end();
    await once(shell, "close");
  }
}

describe("a caller whose name imitates a line of its status", () => {
  it("gains no group", () =>
    whileNamed("\rGroups: 4711", (pid) => {
      const operations = { as: (caller: unknown) => ({ caller }) } as PosixOperations;
      const callers = new Callers(operations, new ManualClock());
      const callerOf = (thread: number) =>
        callers.operationsOf({ uid: 1, gid: 1, pid: thread } as Header).caller;
      assert.deepEqual(callerOf(pid), callerOf(process.pid));
    }));

  it("is not logged as another process", () =>
    whileNamed("\rTgid: 1", (pid) => assert.equal(processOf(pid), `\rTgid: 1[${pid}]`)));

  it("does not pass for killed", () =>
    whileNamed("\rSigPnd: 100", (pid) => assert.equal(pendingSignalOf(pid), undefined)));
});
