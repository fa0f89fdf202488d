/**
 * The "mount-locks" workload: as "locks", but programs take the locks through FUSE mounts, and
 * release them by closing the file. See checkers/locks.ts.
 *
 * A lock must survive a crash or restart of the serving process. If it is lost with its mount's
 * session, its descriptor must fail, so a synced write shows that the lock was still held.
 */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { type FileHandle, open } from "node:fs/promises";
import { join } from "node:path";
import { minCommands } from "../../src/client/locks/delegations.ts";
import { sleep } from "../../src/lib/clock.ts";
import { toWeirError, WeirError } from "../../src/lib/errors.ts";
import { endless } from "../../src/rpc/inode-rules/locks.ts";
import {
  checkLocks,
  type LocksInput,
  type LocksOutput,
  type WantedLock,
} from "../checkers/locks.ts";
import { mountFaults } from "../faults/kinds.ts";
import {
  type ClientOptions,
  type MastersWorkload,
  orRefused,
  perform,
} from "../masters-workload.ts";
import { chooseLock, locks } from "./locks.ts";

type Options = ClientOptions<LocksInput, LocksOutput>;

/**
 * Locks descriptor 3, which Node cannot do. The lock belongs to the open file (38 is F_OFD_SETLKW),
 * so it outlasts this program. Exits with 1 if the lock is not granted within 2 s. It first takes and
 * releases the lock `$repeats` times, so that the mount may get the file's delegation.
 */
const locker = String.raw`
  use strict; use Fcntl qw(:DEFAULT :flock);
  my ($family, $exclusive, $waits, $from, $length, $repeats) = @ARGV;
  open(my $f, "+<&=", 3) or die; $SIG{ALRM} = sub {}; alarm 2;
  my $range = pack("s s x4 q q i x4", $exclusive ? F_WRLCK : F_RDLCK, 0, $from, $length, 0);
  my $free = pack("s s x4 q q i x4", F_UNLCK, 0, $from, $length, 0);
  while ($family eq "fcntl" && $repeats-- && fcntl($f, 37, $range)) { fcntl($f, 37, $free) or exit 1 }
  exit !($family eq "flock" ? flock($f, ($exclusive ? LOCK_EX : LOCK_SH) | ($waits ? 0 : LOCK_NB))
                            : fcntl($f, $waits ? 38 : 37, $range));`;

const done = { kind: "ok", position: 0, output: { kind: "done" } } as const;
const afterFailureMs = 100;

export const mountLocks: MastersWorkload<LocksInput, LocksOutput> = {
  seconds: 20,
  clients: 3,
  faults: [...mountFaults, "kill-leader", "pause-leader"],
  setup: { mounted: () => true },
  isWrite: () => true,
  run: async (options) => {
    for (let i = 0; options.isRunning(); i++) {
      const wanted = chooseLock(options, false);
      const path = join(options.mountPoint!, "locks", wanted.file);
      const file = await open(path, "r+").catch(() => sleep(afterFailureMs));
      if (file === undefined) continue;
      await holdOnce(options, file, { hold: `${options.client}-${i}`, ...wanted });
      await file.close().catch(() => undefined);
    }
  },
  prepare: locks.prepare!,
  lastLook: locks.lastLook,
  judge: checkLocks,
};

async function holdOnce(options: Options, file: FileHandle, lock: WantedLock & { hold: string }) {
  const { random } = options;
  const { hold, family, isExclusive, from, to } = lock;
  const numbers = [Number(isExclusive), random.below(2), from, to === endless ? 0 : to - from];
  numbers.push(random.below(2) * minCommands);
  const result = await perform(options, { kind: "lock", ...lock }, () =>
    orRefused(["Locked"], async () => {
      const args = ["-e", locker, family, ...numbers.map(String)];
      const child = spawn("perl", args, { stdio: ["ignore", "ignore", "inherit", file.fd] });
      const [status] = (await once(child, "exit")) as [number | null];
      if (status === 0) return done;
      throw new WeirError("Locked", `Cannot lock "${lock.file}": it was not granted`);
    }),
  );
  if (result.kind !== "ok" || result.output.kind !== "done") return;
  for (let left = 1 + random.below(3); left > 0; left--) {
    await perform(options, { kind: "use", hold }, async () => {
      try {
        await file.write(hold, 0);
        await file.sync();
        return done;
      } catch (error) {
        throw toWeirError(error, `Cannot write to "${lock.file}"`);
      }
    });
  }
}
