/** Tests splicing with a regular file in place of /dev/fuse, since splice(2) accepts both. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { closeSync, openSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { loadCLibrary } from "../../../src/lib/os/libc.ts";
import { Splicer } from "../../../src/fuse/kernel/splicer.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { withTempDir } from "../../support/temp-dir.ts";

const header = Buffer.from("sixteen bytes...");
const content = randomBytes(3 * 1024 * 1024);

interface Rig {
  readonly splicer: Splicer;
  /** Splices a range of `content` to `device`, which defaults to the file behind `sent`. */
  readonly send: (position: number, length: number, device?: number) => boolean;
  readonly sent: () => Buffer;
}

function withRig(use: (rig: Rig) => void): Promise<void> {
  return withTempDir(async (directory) => {
    const splicer = new Splicer(await loadCLibrary(), silentLogger);
    const [source, target] = [join(directory, "source"), join(directory, "target")];
    writeFileSync(source, content);
    const [descriptor, sink] = [openSync(source, "r"), openSync(target, "w")];
    try {
      use({
        splicer,
        send: (position, length, device = sink) =>
          splicer.send(device, header, { descriptor, position, length }),
        sent: () => readFileSync(target),
      });
    } finally {
      splicer.close();
      for (const each of [descriptor, sink]) closeSync(each);
    }
  });
}

const answerOf = (position: number, length: number) =>
  Buffer.concat([header, content.subarray(position, position + length)]);

describe("Replies spliced from a file [needs: fuse]", () => {
  it("carry up to the advertised size at any page offset, and no more", () =>
    withRig(({ splicer, send, sent }) => {
      const maxBytes = splicer.prepare();
      assert(maxBytes >= 512 * 1024);
      assert(send(4095, maxBytes));
      assert(!send(0, maxBytes + 1));
      assert(sent().equals(answerOf(4095, maxBytes)));
    }));

  it("leak no data into the next reply after a short read or failed delivery", () =>
    withRig(({ send, sent }) => {
      assert(!send(content.length - 10, 100));
      assert(!send(0, 100, -1));
      assert(send(7, 100));
      assert.deepEqual(sent(), answerOf(7, 100));
    }));

  it("are disabled if they always fail, and leak no descriptors", () =>
    withRig(({ splicer, send }) => {
      const before = readdirSync("/proc/self/fd").length;
      for (let i = 0; i < 1000; i++) send(0, 100, -1);
      assert.equal(splicer.prepare(), 0);
      assert(readdirSync("/proc/self/fd").length < before + 50);
    }));
});
