import assert from "node:assert/strict";
import * as fc from "fast-check";
import { parseMountInfo } from "../../../src/lib/os/mount-table.ts";
import { nameOf, textOf } from "../../../src/fuse/libfuse/names.ts";

const latin1 = (bytes: Uint8Array) => Buffer.from(bytes).toString("latin1");

describe("file names on a mount", () => {
  it("round-trip for arbitrary bytes", async () => {
    const bytes = fc.oneof(
      fc.uint8Array({ minLength: 1, maxLength: 20 }),
      fc
        .string({ unit: "grapheme", minLength: 1 })
        .map((text) => new Uint8Array(Buffer.from(text))),
      fc.constant(Buffer.from("\uF790 \uFFFD")),
    );
    await fc.assert(
      fc.property(bytes, (value) => {
        const name = latin1(value);
        const text = textOf(name);
        assert.equal(Buffer.from(text).toString(), text);
        assert.equal(nameOf(text), name);
      }),
    );
  });

  it("are plain text if they are valid UTF-8", () => {
    assert.equal(textOf(latin1(Buffer.from("größe ✓"))), "größe ✓");
    assert.equal(nameOf("größe ✓"), latin1(Buffer.from("größe ✓")));
  });

  it("are rejected if decoding lost some of their bytes", () => {
    assert.throws(() => nameOf("a\uFFFDb"), { code: "InvalidArgument" });
  });
});

describe("the kernel's mount table", () => {
  it("is read with spaces in paths and any number of optional fields", () => {
    const table =
      "36 35 0:52 / /mnt/with\\040space rw,nosuid shared:1 master:2 - fuse.weir weir rw,user_id=0\n" +
      "37 35 8:1 / / rw - ext4 /dev/sda1 rw\n";
    const fuse = { type: "fuse.weir", source: "weir", options: "rw,user_id=0,rw,nosuid", user: 0 };
    assert.deepEqual(parseMountInfo(table), [
      { mountPoint: "/mnt/with space", device: "0:52", ...fuse },
      { mountPoint: "/", device: "8:1", type: "ext4", source: "/dev/sda1", options: "rw,rw" },
    ]);
  });

  it("is parsed without the alias of a mount's root", () => {
    const roots = ["/.weir-root", "/.weir-root/a/b", "/.weir-roots"].map(
      (root) => parseMountInfo(`36 35 0:52 ${root} /mnt rw - fuse.weir weir rw`)[0]!.root,
    );
    assert.deepEqual(roots, [undefined, "/a/b", "/.weir-roots"]);
  });

  it("is parsed with non-ASCII names next to escaped spaces", () => {
    const line = "36 35 0:52 / /home/a\\040b/mnüt rw - fuse.weir größe rw\n";
    const [mounted] = parseMountInfo(Buffer.from(line, "utf8").toString("latin1"));
    assert.deepEqual([mounted!.mountPoint, mounted!.source], ["/home/a b/mnüt", "größe"]);
  });
});
