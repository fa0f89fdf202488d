/** What users read about files: their names on a terminal, and their paths in errors. */
import assert from "node:assert/strict";
import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { DeleteObjectCommand, PutObjectCommand } from "@aws-sdk/client-s3";
import type { ProblemDetails } from "../../../src/api/schemas/common.ts";
import { Weir } from "../../../src/client/sdk.ts";
import { s3ClientOf, s3KeyOf } from "../../support/s3-api.ts";
import { useGatewayCluster } from "../gateway/gateway-cluster.ts";
import { weirIn } from "../support/weir-command.ts";

const name = "x\u001b]0;title\u0007\u202e\nforged line";
const inodeNumber = /\b(inode|directory) \d/i;

describe("Names and paths", function () {
  this.timeout(120_000);
  const parts = useGatewayCluster();
  const user = { uid: 1234, gid: 1234 };

  /** Returns standard output and error. `NAME` in the command stands for the hostile name. */
  async function onTerminal(command: string): Promise<string> {
    let text = "";
    const stdout = { isTTY: true, write: (data: string | Uint8Array) => (text += data.toString()) };
    const environment = { WEIR_CONFIG: parts.cluster.configPath, WEIR_PROGRESS: "0" };
    const args = command.split(" ").map((word) => word.replace("NAME", name));
    const { stderr } = await weirIn({ environment, stdout }, args);
    return text + stderr;
  }

  before(async () => {
    const weir = new Weir(parts.admin);
    await weir.mkdir("/é/closed", { parents: true, mode: 0o700 });
    await weir.writeFile("/é/file", "1", { mode: 0o600 });
  });

  it("put no escape and no forged line on a terminal", async () => {
    const ufs = join(parts.cluster.directory, "set");
    await mkdir(ufs);
    await writeFile(join(ufs, name), "1");
    for (const command of [
      `fs mount /d file://${ufs} --immutable`,
      "fs mkdir -p /t/NAME",
      "fs touch /t/NAME/NAME /t/gone-NAME",
      "fs ln -s NAME /t/link",
      "policy set /t --trash 1d",
      "policy set /t/NAME --quota-bytes 1GB",
      "fs rm /t/gone-NAME",
      "run --record-only --label k=NAME --out /oNAME -- echo NAME",
    ]) {
      assert.doesNotMatch(await onTerminal(command), /^Cannot/m);
    }
    await new Weir(parts.admin).setXattr("/t", `user.${name}`, name);
    for (const command of [
      "fs ls /t",
      "fs ls -r /t",
      "fs du -a -d 2 /t",
      "fs stat /t/link",
      "fs stat /t/NAME",
      "fs checksum /t/NAME/NAME",
      "fs xattr /t",
      "fs acl /t/NAME",
      "fs quota",
      "fs chmod --recursive 755 /t/NAME",
      "fs cat /t/NAME /t/NAME/none",
      "policy ls",
      "policy get /t/NAME/NAME",
      "data-jobs ls",
      "trash ls",
      "data-set files /d",
      "lineage ls",
      "lineage show 1",
      "lineage graph /oNAME",
      "repro --dry-run",
    ]) {
      const text = await onTerminal(command);
      assert.ok(text.includes(String.raw`x\033]0;title\a\342\200\256\nforged`), command + text);
      assert.doesNotMatch(text, /[^\P{Cc}\n]|\p{Bidi_Control}|^ *forged/mu, command);
    }
  });

  it("replace inode numbers in the errors of the CLI", async () => {
    for (const [command, path] of [
      ["fs mkdir /é/new --as 1234:1234", "/é/new"],
      ["fs rm /é/file --as 1234:1234", "/é/file"],
      ["fs cat /é/file --as 1234:1234", "/é/file"],
      ["fs mv /é/file /é/other --as 1234:1234", "/é/file"],
      ["fs ls -r /é --as 1234:1234", "/é/closed"],
      ["fs du -d 2 /é --as 1234:1234", "/é/closed"],
      ["writeback ls /é/closed/a --as 1234:1234", "/é/closed(/a)?"],
      ["writeback revert /é/closed", "/é/closed"],
    ] as const) {
      const text = await onTerminal(command);
      assert.match(text, new RegExp(`^Cannot .*"${path}"`, "m"), command + text);
      assert.doesNotMatch(text, inodeNumber);
    }
  });

  it("replace inode numbers in the errors of the SDK", async () => {
    const weir = new Weir(parts.admin);
    const other = weir.as(user);
    const closed = await weir.open("/é/file");
    await closed.close();
    const readMany = async () => {
      for await (const { error } of other.readFiles(["/é/file"])) if (error) throw error;
    };
    for (const [call, path] of [
      [() => weir.mkdir("/é/closed"), "/é/closed"],
      [() => weir.remove("/é/none"), "/é/none"],
      [() => weir.getXattr("/é/file", "user.none"), "/é/file"],
      [() => Array.fromAsync(weir.readFile("/é/closed")), "/é/closed"],
      [() => closed.read(0, 1), "/é/file"],
      [() => other.writeFile("/é/new", "1"), "/é/new"],
      [() => other.chmod("/é/file", 0o777), "/é/file"],
      [() => Array.fromAsync(other.list("/é/closed")), "/é/closed"],
      [readMany, "/é/file"],
    ] as const) {
      await assert.rejects(call, ({ message }: Error) => {
        assert.ok(message.includes(`"${path}"`), message);
        assert.doesNotMatch(message, inodeNumber);
        return true;
      });
    }
  });

  it("replace inode numbers in the errors of the gateways", async () => {
    const request = { method: "POST", json: { path: "/é/closed" } };
    const response = await parts.gateway.fetch("/api/v1/files/mkdir", request);
    assert.match(
      ((await response.json()) as ProblemDetails).detail,
      /^Cannot create "\/é\/closed": /,
    );
    await parts.admin.mkdir("/bucket");
    await parts.admin.writeFile("/bucket/a", Buffer.from("1"));
    const s3 = s3ClientOf(parts.gateway, await s3KeyOf(parts.cluster, user));
    for (const send of [
      () => s3.send(new PutObjectCommand({ Bucket: "bucket", Key: "b", Body: "1" })),
      () => s3.send(new DeleteObjectCommand({ Bucket: "bucket", Key: "a" })),
    ]) {
      await assert.rejects(send, ({ message }: Error) => {
        assert.match(message, /"\/bucket\/[ab]"/);
        assert.doesNotMatch(message, inodeNumber);
        return true;
      });
    }
    s3.destroy();
  });
});
