/**
 * A client of the "upgrade" workload. For the whole run, it reads one open file, and appends to
 * another that it has locked. Meanwhile it creates, changes and removes files. It checks everything
 * through the next client's mount, and stops at its first failed call.
 */
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import * as fs from "node:fs";
import { join } from "node:path";
import { sleep } from "../../src/lib/clock.ts";
import { clientStart } from "../client-start.ts";
import { type Call, contentOf, stickyMode, type UpgradeOperation } from "./operations.ts";

/** Leaves processor time for restarts, and moments in which all masters are at one index. */
const pauseMs = 300;
const inputBytes = 8 * 2 ** 20;
const readBytes = 4096;
const appendBytes = 100;
const maxFileBytes = 300_000;
/** A directory is removed this many rounds after its creation, unless it is kept. */
const lifeRounds = 5;
const lockedStatus = 99;

const { client, clients, directory, mountPoint, random, isRunning, rateLimit, record } =
  clientStart();
const own = (path: string) => join(mountPoint!, path);
const other = (path: string) => join(directory, `client-${(client + 1) % clients}`, path);
const home = `load-${client}`;
const [input, log] = [`${home}/input`, `${home}/log`];
const inputContent = contentOf(input, inputBytes);
let [reading, appending, logBytes] = [-1, -1, 0];
let hasFailed = false;

function call(called: Call, perform: () => unknown): void {
  if (hasFailed) return;
  const calledNs = process.hrtime.bigint();
  let result: UpgradeOperation["result"];
  try {
    const output = perform();
    result = { kind: "ok", output: typeof output === "number" ? output : undefined, position: 0 };
  } catch (error) {
    result = { kind: "unknown", code: (error as Error).message };
    hasFailed = true;
  }
  const returnedNs = process.hrtime.bigint();
  const operation: UpgradeOperation = { client, input: called, result, calledNs, returnedNs };
  record(operation);
}

function openFiles(): void {
  call({ kind: "mkdir", path: home }, () => fs.mkdirSync(own(home)));
  call({ kind: "write", path: input, size: inputBytes }, () =>
    fs.writeFileSync(own(input), inputContent),
  );
  // Without O_DIRECT, the kernel's cache would answer every read.
  call({ kind: "open", path: input }, () => {
    reading = fs.openSync(other(input), fs.constants.O_RDONLY | fs.constants.O_DIRECT);
  });
  call({ kind: "lock", path: log }, () => {
    appending = fs.openSync(own(log), "a");
    // The lock belongs to the open file description, so it outlives flock(1).
    const { status } = spawnSync("flock", ["-n", "0"], { stdio: [appending, "ignore", "inherit"] });
    assert.equal(status, 0, `flock exited with ${status}`);
  });
}

function useOpenFiles(round: number): void {
  call({ kind: "pread", path: input }, () => {
    const offset = random.below(inputBytes / readBytes) * readBytes;
    const found = Buffer.alloc(readBytes);
    fs.readSync(reading, found, 0, readBytes, offset);
    assert(found.equals(inputContent.subarray(offset, offset + readBytes)), "wrong bytes");
  });
  logBytes += appendBytes;
  call({ kind: "append", path: log, size: logBytes }, () =>
    fs.appendFileSync(appending, contentOf(log, logBytes).subarray(-appendBytes)),
  );
  if (round % 10 === 4) call({ kind: "fsync", path: log }, () => fs.fsyncSync(appending));
  if (round % 10 === 9) checkLock();
}

function checkLock(): void {
  call({ kind: "try-lock", path: log }, () => {
    const { status } = spawnSync("flock", ["-n", "-E", String(lockedStatus), other(log), "true"]);
    assert.equal(status, lockedStatus, `the lock is lost: flock exited with ${status}`);
  });
}

function checkContent(path: string, size: number): void {
  call({ kind: "read", path }, () =>
    assert(fs.readFileSync(other(path)).equals(contentOf(path, size)), "wrong bytes"),
  );
}

function useNewFile(round: number): void {
  const parent = `${home}/${round}`;
  const [draft, path] = [`${parent}/draft`, `${parent}/file`];
  const size = 1 + random.below(maxFileBytes);
  call({ kind: "mkdir", path: parent }, () => fs.mkdirSync(own(parent)));
  call({ kind: "write", path: draft }, () =>
    fs.writeFileSync(own(draft), contentOf(path, size), { flush: round % 3 === 0 }),
  );
  call({ kind: "rename", path, size }, () => fs.renameSync(own(draft), own(path)));
  call({ kind: "chmod", path }, () => {
    fs.chmodSync(own(path), stickyMode);
    return fs.statSync(own(path)).mode & 0o7777;
  });
  call({ kind: "list", path: parent }, () =>
    assert.deepEqual(fs.readdirSync(other(parent)), ["file"]),
  );
  checkContent(path, size);
  const earlier = `${home}/${round - lifeRounds}`;
  if (round < lifeRounds || round % 4 === 0) return;
  call({ kind: "remove", path: earlier }, () => fs.rmSync(own(earlier), { recursive: true }));
}

openFiles();
for (let round = 0; isRunning() && !hasFailed; round++) {
  useOpenFiles(round);
  useNewFile(round);
  await Promise.all([sleep(pauseMs), rateLimit()]);
}
checkLock();
call({ kind: "close", path: input }, () => fs.closeSync(reading));
call({ kind: "close", path: log }, () => fs.closeSync(appending));
checkContent(log, logBytes);
process.stdin.destroy();
