import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { pbkdf2 } from "node:crypto";
import { once } from "node:events";
import { readSync } from "node:fs";
import { type FileHandle, mkdtemp, open, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { mock } from "node:test";
import { openThreadedFiles } from "../../src/journal/files.ts";
import { WriteThread } from "../../src/journal/write-thread.ts";
import { entryAt, identity } from "../contract/journal.ts";
import { eventually } from "../support/eventually.ts";
import { JournalDirectory } from "../support/journal-directory.ts";

describe("journal write thread", () => {
  let directory: string;
  let file: FileHandle;
  let thread: WriteThread;
  beforeEach(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-thread-"));
    file = await open(join(directory, "file"), "w+");
    thread = await WriteThread.start();
  });
  afterEach(async () => {
    await thread.stop();
    await file.close();
    await rm(directory, { recursive: true });
  });

  it("writes any length at the given offset [slow]", async () => {
    const long = Buffer.from(Array.from({ length: 2_500_000 }, (_, i) => i % 251));
    await thread.write(file.fd, Buffer.from("head"), 0);
    await thread.write(file.fd, long, 512);
    await thread.write(file.fd, Buffer.from("tail"), 5_000_000_000);
    const bytes = Buffer.alloc(long.length);
    await file.read(bytes, 0, bytes.length, 512);
    assert.ok(bytes.equals(long));
    const ends = Buffer.alloc(8);
    await file.read(ends, 0, 4, 0);
    await file.read(ends, 4, 4, 5_000_000_000);
    assert.equal(ends.toString(), "headtail");
  });

  it("reports each outcome once, whether the caller blocked for it or not", async () => {
    const readOnly = await open(join(directory, "file"), "r");
    const stored = Buffer.alloc(1);
    for (let i = 1; i <= 250; i++) {
      await thread.write(file.fd, Buffer.alloc(i % 3 === 0 ? 4096 : 512, i), 0);
      readSync(readOnly.fd, stored, 0, 1, 0);
      assert.equal(stored[0], i);
      if (i % 10 === 0) await assert.rejects(thread.write(readOnly.fd, stored, 0), /EBADF/);
    }
    await readOnly.close();
  });

  it("does not write again when a request's notification arrives late", async () => {
    const notify = mock.method(Atomics, "notify");
    // Without a position, each write appends.
    await thread.write(file.fd, Buffer.from("a"), Number.NaN).finally(() => notify.mock.restore());
    const [words, index] = notify.mock.calls[0]!.arguments;
    for (let i = 0; i < 2; i++)
      await eventually("the thread to wait", () => Atomics.notify(words, index) === 1);
    assert.equal((await file.stat()).size, 1);
  });

  it("rejects a write that the system refuses", async () => {
    const readOnly = await open(join(directory, "file"), "r");
    await assert.rejects(thread.write(readOnly.fd, Buffer.alloc(1), 0), /EBADF/);
    await readOnly.close();
  });

  it("rejects writes after it is closed", async () => {
    await thread.stop();
    await assert.rejects(thread.write(file.fd, Buffer.alloc(1), 0), /has ended/);
  });

  it("does not wait for a busy thread pool [slow]", async () => {
    let held = 0;
    const work = Array.from(
      { length: 12 },
      () =>
        new Promise<void>((resolve) => {
          held++;
          pbkdf2("a", "b", 100_000, 64, "sha512", () => {
            held--;
            resolve();
          });
        }),
    );
    for (let i = 0; i < 5; i++) await thread.write(file.fd, Buffer.alloc(512), i * 512);
    // There are more slow jobs than threads, so fewer would remain if the write had queued.
    assert.ok(held > 4, `${held} left`);
    await Promise.all(work);
  });

  it("does not let a hung write block closing or process exit [slow]", async function () {
    this.timeout(20_000);
    const fifo = join(directory, "fifo");
    execFileSync("mkfifo", [fifo]);
    const full = await open(fifo, "r+");
    const hanging = await WriteThread.start();
    // NaN means no position: a plain write, which blocks once the pipe is full.
    const write = hanging.write(full.fd, Buffer.alloc(200_000), Number.NaN);
    await assert.rejects(hanging.stop(), /a disk write is hanging/);
    const sink = Buffer.alloc(200_000);
    for (let read = 0; read < sink.length;) {
      read += (await full.read(sink, 0, sink.length, null)).bytesRead;
    }
    await write;
    await full.close();
    await hanging.stop();

    const program = `
      import { openSync } from "node:fs";
      import { WriteThread } from ${JSON.stringify(new URL("../../src/journal/write-thread.ts", import.meta.url).href)};
      const thread = await WriteThread.start();
      void thread.write(openSync(${JSON.stringify(fifo)}, "r+"), Buffer.alloc(200_000), Number.NaN);
      setTimeout(() => process.exit(0), 50);
    `;
    const script = join(directory, "hang.mts");
    await writeFile(script, program);
    const child = spawn(process.execPath, ["--import=tsx", script], {
      stdio: "inherit",
    });
    try {
      const [, signal] = (await once(child, "exit")) as [number | null, string | null];
      assert.equal(signal, "SIGKILL");
    } finally {
      child.kill("SIGKILL");
    }
  });

  it("works as a journal's writer", async () => {
    const place = await JournalDirectory.make();
    try {
      const journal = await place.open({ openFiles: openThreadedFiles });
      await journal.initialize(identity);
      for (let i = 1; i <= 200; i++) await journal.append({ entries: [entryAt(i)] });
      await journal.close();
      const again = await place.open();
      assert.equal(again.state.entries.length, 200);
      await again.close();
    } finally {
      await place.remove();
    }
  });
});
