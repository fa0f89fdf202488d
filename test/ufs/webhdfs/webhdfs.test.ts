import assert from "node:assert/strict";
import { existsSync, mkdtempSync, readdirSync, rmSync, utimesSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { hasCode } from "../../../src/lib/errors.ts";
import { HostUsers } from "../../../src/ufs/webhdfs/host-users.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import { chunksOf, describeUfsContract, put, readWhole } from "../../contract/ufs.ts";
import { eventually } from "../../support/eventually.ts";
import { WebHdfsServer } from "../../support/servers/webhdfs-server.ts";

describe("an HDFS directory as UFS", () => {
  let directory: string;
  let server: WebHdfsServer;

  beforeEach(async () => {
    directory = mkdtempSync(join(tmpdir(), "weir-hdfs-"));
    server = await WebHdfsServer.start(directory);
  });
  afterEach(async () => {
    await server.close();
    rmSync(directory, { recursive: true });
  });

  const open = async (options: Record<string, string> = {}) => {
    const uri = `webhdfs://${server.host}/user/weir`;
    const ufs = await openUfs({ uri, readOnly: false, options });
    return ufs;
  };
  const openEmpty = async () => {
    const top = await openUfs({
      ...{ uri: `webhdfs://${server.host}/`, readOnly: false, options: {} },
    });
    await top.mkdir("user/weir");
    await top.close();
    return open();
  };

  describe("UFS contract", () => {
    describeUfsContract({ open: openEmpty, makesLinks: false });
  });

  it("resumes after a datanode disconnects", async () => {
    const ufs = await openEmpty();
    const content = "0123456789".repeat(100_000);
    const fingerprint = await put(ufs, "f", content);
    let cuts = 2;
    server.before = ({ url }, to) => {
      // Only datanode responses are streamed.
      if (url?.includes("op=OPEN") === true) {
        to.on("pipe", (file) => {
          file.once("data", () => {
            if (cuts-- > 0) to.destroy();
          });
        });
      }
      return false;
    };
    assert.equal((await readWhole(ufs, "f", { fingerprint })).toString(), content);
    assert.ok(cuts <= 0);
    await ufs.close();
  });

  it("detects a file that is replaced while being opened", async () => {
    const ufs = await openEmpty();
    const fingerprint = await put(ufs, "f", "first");
    let replacing: Promise<unknown> | undefined;
    server.before = (from, to) => {
      if (replacing !== undefined || from.url?.includes("op=OPEN") !== true) return false;
      replacing = put(ufs, "f", "other").then(() => server.handle(from, to));
      return true;
    };
    await assert.rejects(readWhole(ufs, "f", { fingerprint }), (thrown) =>
      hasCode(thrown, "Stale"),
    );
    await replacing;
    await ufs.close();
  });

  it("authenticates as the configured user or with a token, and reports rejection", async () => {
    await (await openEmpty()).close();
    server.token = "good-token";
    const users: (string | null)[] = [];
    server.before = ({ url }) => {
      users.push(new URL(url!, "http://host").searchParams.get("user.name"));
      return false;
    };
    for (const options of [{ user: "ann" }, { delegation: "good-token" }]) {
      const ufs = await open(options);
      assert.equal((await ufs.stat(""))?.kind, "directory");
      await ufs.close();
    }
    assert.deepEqual(users, ["ann", null]);
    const refused = await open({ delegation: "bad-token" });
    await assert.rejects(refused.stat("f"), (thrown) => {
      assert.ok(hasCode(thrown, "PermissionDenied"));
      assert.match(thrown.message, /option.* "delegation"/);
      assert.doesNotMatch(thrown.message, /bad-token/);
      return true;
    });
    await refused.close();
  });

  it("sets file owners as the superuser, and still writes files otherwise", async () => {
    const daemon = { uid: 1, gid: 1 };
    for (const [user, uid] of [
      ["hdfs", 1],
      ["ann", 65_534],
    ] as const) {
      await (await openEmpty()).close();
      const ufs = await open({ user });
      await ufs.write(user, chunksOf("x"), { size: 1, attributes: daemon });
      assert.equal((await ufs.stat(user))?.uid, uid);
      await ufs.close();
    }
  });

  it("removes a killed writer's files after a day, unless read-only", async () => {
    const ufs = await openEmpty();
    const left = join(directory, "user/weir/.weir-tmp-write-left");
    const fresh = join(directory, "user/weir/.weir-tmp-write-fresh");
    for (const path of [left, fresh]) writeFileSync(path, "part");
    utimesSync(left, new Date(), new Date(Date.now() - 25 * 3_600_000));
    const uri = `webhdfs://${server.host}/user/weir`;
    const reader = await openUfs({ uri, readOnly: true, options: {} });
    for (const each of [reader, ufs]) {
      server.asked.length = 0;
      assert.deepEqual((await each.list("", { limit: 9 })).entries, []);
      if (each === reader) assert.deepEqual(server.asked, ["GET LISTSTATUS_BATCH"]);
    }
    await eventually("the old one is gone", () => !existsSync(left));
    assert.deepEqual(readdirSync(join(directory, "user/weir")), [".weir-tmp-write-fresh"]);
    await Promise.all([reader.close(), ufs.close()]);
  });
});

describe("local user names", () => {
  it("map to their ids, and unknown users map to nobody", async () => {
    const users = await HostUsers.read("/etc/passwd", "/no/such/file");
    assert.deepEqual([users.uidOf("root"), users.userOf(0)], [0, "root"]);
    assert.deepEqual([users.uidOf("4711"), users.userOf(4_294_000_000)], [4711, "4294000000"]);
    assert.deepEqual([users.uidOf("no such user"), users.gidOf("root")], [65_534, 65_534]);
  });
});
