import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import * as fs from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { readSettings } from "../../../src/cli/start/settings.ts";
import { findConfig } from "../../../src/lib/config/find-config.ts";
import { layoutOf } from "../../../src/lib/config/local-layout.ts";
import { weirIn } from "../../integration/support/weir-command.ts";

describe("the search for a local cluster", () => {
  const stranger = 15_001;
  const refusal = { code: "ConfigInvalid", message: /belongs to another user \(uid 15001\)/ };
  const nothing = { code: "ConfigInvalid", message: /^Cannot find a cluster/ };
  const sudoUid = process.env["SUDO_UID"];
  let top: string;
  const at = (path: string) => join(top, path);
  const find = (cwd: string, flag?: string) => findConfig({ cwd: at(cwd), environment: {} }, flag);
  const write = (path: string, text = "") => {
    fs.mkdirSync(dirname(at(path)), { recursive: true });
    fs.writeFileSync(at(path), text);
  };
  const giveAway = (path: string) => fs.lchownSync(at(path), stranger, stranger);

  beforeEach(() => {
    delete process.env["SUDO_UID"];
    top = fs.realpathSync(fs.mkdtempSync(join(tmpdir(), "weir-find-")));
    fs.mkdirSync(at("a/b"), { recursive: true });
    write(".weir/weir.yaml");
  });
  afterEach(() => {
    if (sudoUid === undefined) delete process.env["SUDO_UID"];
    else process.env["SUDO_UID"] = sudoUid;
    fs.rmSync(top, { recursive: true });
  });

  it("takes the nearest cluster, and its own file only if that lists masters", () => {
    assert.equal(find("a/b"), at(".weir/weir.yaml"));
    write("weir.yaml", "clusterName: mine");
    assert.equal(find("a/b"), at(".weir/weir.yaml"));
    write("weir.yaml", "masters: []");
    assert.equal(find("a/b"), at("weir.yaml"));
    write("a/weir.yaml");
    assert.equal(find("a/b"), at("a/weir.yaml"));
  });

  it("does not pass a cluster that has no configuration yet", () => {
    fs.mkdirSync(at("a/.weir"));
    assert.throws(() => find("a/b"), nothing);
  });

  for (const planted of [".weir", "weir.yaml", "."]) {
    it(`refuses another user's "${planted}", unless named or under sudo [needs: root]`, () => {
      write("weir.yaml");
      giveAway(planted);
      assert.throws(() => find("a/b"), refusal);
      assert.throws(() => find("."), refusal);
      assert.equal(find("a/b", "../../weir.yaml"), at("weir.yaml"));
      process.env["SUDO_UID"] = String(stranger);
      assert.equal(find("a/b"), at(".weir/weir.yaml"));
    });
  }

  it("refuses another user's link to a trusted file [needs: root]", () => {
    fs.symlinkSync(at(".weir"), at("a/.weir"));
    assert.equal(find("a/b"), at("a/.weir/weir.yaml"));
    giveAway("a/.weir");
    assert.throws(() => find("a/b"), refusal);
  });

  it("trusts root's file for an ordinary user, but not SUDO_UID [needs: root]", () => {
    fs.chmodSync(top, 0o755);
    write("a/b/weir.yaml");
    giveAway("a/b/weir.yaml");
    process.env["SUDO_UID"] = String(stranger);
    process.seteuid!(stranger + 1);
    try {
      assert.equal(find("a"), at(".weir/weir.yaml"));
      assert.throws(() => find("a/b"), refusal);
    } finally {
      process.seteuid!(0);
    }
  });

  it("stops at a mount point [needs: root]", () => {
    execFileSync("mount", ["-t", "tmpfs", "none", at("a")]);
    try {
      assert.throws(() => find("a"), nothing);
    } finally {
      execFileSync("umount", [at("a")]);
    }
  });

  it("never accesses a Weir mount, and leaves only the cluster's own [needs: root] [needs: fuse]", () => {
    for (const name of ["mnt", "other"]) {
      fs.mkdirSync(at(name));
      // Closing the device leaves a dead mount, on which every access fails.
      const device = fs.openSync("/dev/fuse", "r+");
      const options = "fd=3,rootmode=40000,user_id=0,group_id=0";
      execFileSync("mount", ["-i", "-t", "fuse.weir", "-o", options, "weir", at(name)], {
        stdio: ["ignore", "ignore", "inherit", device],
      });
      fs.closeSync(device);
      try {
        if (name === "mnt") assert.equal(find("mnt/x/y"), at(".weir/weir.yaml"));
        else assert.throws(() => find("other/x/y"), nothing);
        giveAway(".");
        assert.throws(() => find(`${name}/x/y`), name === "mnt" ? refusal : nothing);
      } finally {
        execFileSync("umount", ["-l", at(name)]);
      }
    }
  });

  it("lets stop search upwards, but not destroy", async () => {
    const stop = await weirIn({ cwd: at("a/b") }, ["stop"]);
    assert.ok(stop.stderr.includes(layoutOf(top).lock), stop.stderr);
    assert.equal((await weirIn({ cwd: at("a/b") }, ["destroy", "--yes"])).status, 2);
    assert.ok(fs.existsSync(at(".weir/weir.yaml")));
  });

  it("lets stop act on the cluster that --config names, wherever it is [needs: root]", async () => {
    write("a/.weir/weir.yaml");
    giveAway(".");
    for (const file of ["weir.yaml", ".weir/weir.yaml", ".weir/ephemeral/weir.yaml"]) {
      const { stderr } = await weirIn({ cwd: at("a") }, ["stop", "--config", `../${file}`]);
      assert.ok(stderr.includes(layoutOf(top).lock), stderr);
    }
  });

  it("keeps start, stop and destroy from another user's files [needs: root]", async () => {
    write("weir.yaml");
    giveAway("weir.yaml");
    giveAway(".weir");
    assert.throws(() => readSettings(layoutOf(top)), refusal);
    for (const args of [["stop"], ["destroy", "--yes"]]) {
      assert.match((await weirIn({ cwd: top }, args)).stderr, refusal.message);
    }
  });
});
