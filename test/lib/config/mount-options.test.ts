import assert from "node:assert/strict";
import { loadConfig } from "../../../src/lib/config/config.ts";
import {
  kernelFlagsOf,
  settingOf,
  settingsOfMasters,
  settingsOfOptions,
} from "../../../src/lib/config/mount-options.ts";

const configOf = (options: string) => loadConfig({ flags: settingsOfOptions(options) });

describe("mount options", () => {
  it("set configuration values, and later ones win", () => {
    const { fuse, client } = configOf(
      'rw,ro,allow_other,subdir="/a,b",uid=1000,gid=0,cache=0.5s,passthrough=off,locks=mount,write_type=THROUGH,read_type=NO_CACHE,noexec',
    );
    assert.deepEqual(
      [fuse.readOnly, fuse.allowOther, fuse.subdirectory, fuse.uid, fuse.gid, fuse.kernelCacheMs],
      [true, true, "/a,b", 1000, 0, 500],
    );
    assert.deepEqual([fuse.passthrough, fuse.locks, fuse.noExec], ["off", "mount", true]);
    assert.deepEqual([client.writeType, client.readType], ["THROUGH", "NO_CACHE"]);
  });

  it("set cache sizes", () => {
    const { client } = configOf("cache_entries=5000,read_ahead=0.5MiB");
    assert.deepEqual([client.cacheEntries, client.readAheadBytes], [5000, 512 * 1024]);
    assert.throws(() => configOf("cache_entries=many"), /client\.cacheEntries/);
    assert.throws(() => configOf("read_ahead=128"), /readAheadBytes" is .*65536/);
    assert.throws(() => configOf("cache=5"), /kernelCacheMs" is "5": expected a duration such as/);
  });

  it("limit the wait during an outage, which otherwise follows an explicit timeout", () => {
    const limitOf = (options: string, operationTimeoutMs?: number) => {
      const flags = {
        ...settingsOfOptions(options),
        "client.operationTimeoutMs": operationTimeoutMs,
      };
      return loadConfig({ flags }).client.outageTimeoutMs;
    };
    assert.equal(limitOf(""), 300_000);
    assert.equal(limitOf("", 4000), 4000);
    assert.equal(limitOf("outage_timeout=60s", 4000), 60_000);
  });

  it("name credential files, and refuse a token without repeating it", () => {
    const { clusterName, security } = configOf("cluster=prod,certs=/c,token_file=/t");
    assert.deepEqual([clusterName, security.certsDir, security.tokenFile], ["prod", "/c", "/t"]);
    assert.throws(() => settingsOfOptions("token=abc", true), /token=…: .* use token_file=FILE$/);
  });

  it("may include generic fstab options, which are ignored", () => {
    const others =
      "defaults,_netdev,nofail,noauto,x-systemd.automount,comment=ours,nosuid,user=ann";
    assert.deepEqual(settingsOfOptions(others), {});
  });

  it("are refused with a reason if they are standard but cannot take effect", () => {
    assert.throws(() => settingsOfOptions("suid"), /"suid": root on any other mount/);
    assert.throws(() => settingsOfOptions("strictatime"), /use relatime/);
  });

  it("give the kernel its flags", () => {
    const flagsOf = (options: string) => kernelFlagsOf((key) => settingOf(configOf(options), key));
    const all = ["ro", "noexec", "sync", "dirsync", "nosymfollow", "noatime", "nodiratime"];
    assert.deepEqual(flagsOf(all.join()), all);
    assert.deepEqual(flagsOf(`${all.join()},rw,exec,async,symfollow,atime,diratime`), ["dirsync"]);
    assert.deepEqual(flagsOf(""), []);
  });

  it("are rejected with a list of valid ones if unknown, except in sloppy mode", () => {
    for (const wrong of ["syncs", "ro=1", "uid", "constructor", "subdirs=/a"]) {
      assert.throws(
        () => settingsOfOptions(`rw,${wrong}`),
        new RegExp(
          `^WeirError: Cannot mount with the option "${wrong}": .*allow_other, .*subdir=…`,
        ),
      );
      assert.deepEqual(settingsOfOptions(`ro,${wrong}`, true), { "fuse.readOnly": true });
    }
    assert.throws(() => configOf("uid=ann"), /"fuse.uid" is "ann"/);
    assert.throws(() => configOf("write_type=FAST"), /"client.writeType" is "FAST".*MUST_CACHE/);
  });
});

describe("masters as the source of a mount", () => {
  it("define the whole cluster", () => {
    const { masters } = loadConfig({ flags: settingsOfMasters("a:7,b,[::1]:8") });
    assert.deepEqual(
      masters.map(({ host, rpcPort }) => [host, rpcPort]),
      [
        ["a", 7],
        ["b", 19998],
        ["::1", 8],
      ],
    );
  });

  it("are distinguished from a mistyped path", () => {
    assert.throws(() => settingsOfMasters("a/b"), /expected a configuration file or masters/);
  });
});
