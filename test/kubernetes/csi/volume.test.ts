import assert from "node:assert/strict";
import * as fc from "fast-check";
import { mountName } from "../../../src/kubernetes/csi/mount-pods.ts";
import { MountState } from "../../../src/kubernetes/csi/mount-state.ts";
import type { PublishRequest } from "../../../src/kubernetes/csi/protocol.ts";
import { parseVolume } from "../../../src/kubernetes/csi/volume.ts";
import { loadConfig } from "../../../src/lib/config/config.ts";
import { volumeSecretData } from "../../../src/lib/config/volume-secret.ts";
import { withTempDir } from "../../support/temp-dir.ts";

const cluster = loadConfig({
  flags: {
    clusterName: "prod",
    masters: ["a.weir.svc", "10.0.0.2", "fd00::3"].map((host, index) => ({
      name: `master-${index + 1}`,
      host,
      rpcPort: 1000 + index,
    })),
  },
});
const token = `e30.${Buffer.from('{"sub":"ann"}').toString("base64url")}.c2ln`;

type Changes = Partial<PublishRequest>;

const capability = (mode: number, ...mountFlags: string[]): Changes => ({
  volumeCapability: { mount: { mountFlags }, accessMode: { mode } },
});

function volumeOf(changes: Changes = {}) {
  return parseVolume({
    volumeId: "reports",
    targetPath: "/target",
    readonly: false,
    volumeCapability: { mount: { mountFlags: [] }, accessMode: { mode: 5 } },
    ...changes,
    secrets: { ...volumeSecretData({ config: cluster, token, ca: "CA" }), ...changes.secrets },
    volumeContext: { path: "/reports", ...changes.volumeContext },
  });
}

const configOf = (changes?: Changes) =>
  loadConfig({ file: { path: "weir.yaml", text: volumeOf(changes).config } });

describe("a CSI volume", () => {
  it("reaches the cluster that its Secret was made for", () => {
    const fuse = { ...cluster.fuse, subdirectory: "/reports" };
    assert.deepEqual(configOf(), { ...cluster, fuse });
  });

  it("waits out an outage for as long as it asks, whatever the pod's operation timeout", () => {
    const limitOf = (changes?: Changes) =>
      loadConfig({
        file: { path: "weir.yaml", text: volumeOf(changes).config },
        environment: { WEIR_CLIENT_OPERATION_TIMEOUT_MS: "120000" },
      }).client.outageTimeoutMs;
    assert.equal(limitOf(), 300_000);
    assert.equal(limitOf(capability(5, "outage_timeout=15min")), 900_000);
  });

  it("is read-only if the pod, the access mode or an option says so", () => {
    for (const changes of [{ readonly: true }, capability(2), capability(3), capability(5, "ro")]) {
      assert.equal(configOf(changes).fuse.readOnly, true);
    }
  });

  it("gives each pod that keeps its generation a mount of its own, which a restart keeps there", () => {
    const keeping = capability(3, "keep_generation");
    const options = { driverName: "csi.weir.io", nodeName: "node", template: {} };
    const mountsOf = (changes: Changes) =>
      new Set(
        ["/a", "/b"].map((targetPath) => mountName(volumeOf({ ...changes, targetPath }), options)),
      );
    assert.deepEqual([mountsOf({}).size, mountsOf(keeping).size], [1, 2]);
    const { keepGeneration, generationFile } = configOf(keeping).fuse;
    assert.deepEqual([keepGeneration, generationFile], [true, "/run/weir/generation"]);
  });

  it("can opt in to pods with a user namespace", () => {
    const { idmap, uid } = configOf(capability(5, "idmap,uid=1000")).fuse;
    assert.deepEqual([configOf().fuse.idmap, idmap, uid], [false, true, 1000]);
  });

  it("refuses options that name files or servers, or that lift a restriction", () => {
    const options = [
      ...["rw", "suid", "dev", "insecure", "certs=/etc", "token_file=x", "subdir=/", "cluster=x"],
      ...["read_ahead=99999", "passthrough=always", "uid=1,insecure", 'uid="1', "uid=1\ninsecure"],
    ];
    for (const mountOptions of options) {
      assert.throws(() => volumeOf({ volumeContext: { mountOptions } }), /is not allowed/);
      assert.throws(() => volumeOf(capability(5, mountOptions)), /is not allowed/);
    }
  });

  it("lets no path change another setting", async () => {
    const expected = configOf();
    const unit = fc.constantFrom('"', "\\", "\n", "}", ",", ": ", "#", "$(A)", "\u2028", "a");
    await fc.assert(
      fc.property(fc.string({ unit }), (name) => {
        const fuse = { ...expected.fuse, subdirectory: `/${name}` };
        assert.deepEqual(configOf({ volumeContext: { path: `/${name}` } }), { ...expected, fuse });
      }),
    );
  });

  it("names the mistake in a bad request", () => {
    const cases: [Changes, RegExp][] = [
      [{ volumeCapability: { mount: null, accessMode: null } }, /only file system volumes/],
      [{ volumeContext: { path: "reports" } }, /absolute path/],
      [{ volumeContext: { subdir: "/a" } }, /"subdir" is unknown/],
      [capability(5, "write_type=FAST"), /writeType/],
      [{ secrets: { token: "" } }, /key "token".*--volume-secret/],
      [{ secrets: { token: "password" } }, /not a Weir token/],
      [{ secrets: { "ca.crt": "x".repeat(40_000) } }, /exceeds/],
      [{ secrets: { masters: "/run/docker.sock" } }, /masters/],
    ];
    for (const [changes, message] of cases) {
      assert.throws(() => volumeOf(changes), { code: "InvalidArgument", message });
    }
  });

  it("shares a mount only with the same volume, namespace, credentials and image", () => {
    const options = { driverName: "csi.weir.io", nodeName: "a", template: {} };
    const nameOf = (changes?: Changes) => mountName(volumeOf(changes), options);
    const volumeContext = { "csi.storage.k8s.io/pod.name": "other" };
    assert.equal(nameOf({ targetPath: "/other", volumeContext }), nameOf());
    const template = { spec: { containers: [{ name: "mount", image: "weir:new" }] } };
    const names = [
      nameOf(),
      nameOf({ volumeId: "other" }),
      nameOf({ readonly: true }),
      nameOf({ volumeContext: { path: "/" } }),
      nameOf({ volumeContext: { "csi.storage.k8s.io/pod.namespace": "other" } }),
      nameOf({ secrets: { token: `${token}forged` } }),
      nameOf({ secrets: { "ca.crt": "other" } }),
      mountName(volumeOf(), { ...options, nodeName: "b" }),
      mountName(volumeOf(), { ...options, template }),
    ];
    assert.equal(new Set(names).size, names.length);
  });
});

describe("a running CSI mount", () => {
  const pem = (name: string) => `-----BEGIN CERTIFICATE-----\n${name}\n-----END CERTIFICATE-----`;
  const first = volumeOf({ secrets: { "ca.crt": pem("own") } });
  const renewed = (secrets = {}) =>
    volumeOf({ secrets: { "ca.crt": pem("own"), token: `${token}new`, ...secrets } });
  const withMount = (use: (mount: MountState) => void) => () =>
    withTempDir(async (directory) => {
      const mount = new MountState(directory, "mount");
      mount.create(first, "key");
      mount.addTarget("/target");
      use(mount);
    });

  it(
    "is shared with pods that have its current token",
    withMount((mount) => {
      mount.renew(renewed());
      assert.ok(mount.serves(renewed(), "key"));
      assert.ok(!mount.serves(first, "key"));
      assert.ok(!mount.serves(renewed(), "upgraded"));
    }),
  );

  it(
    "ignores the credentials of another cluster",
    withMount((mount) => {
      for (const secrets of [{ clusterName: "test" }, { "ca.crt": pem("other") }]) {
        assert.throws(() => mount.renew(renewed(secrets)), /Cannot change the cluster/);
        assert.ok(mount.serves(first, "key"));
      }
    }),
  );

  it(
    "reports changed addresses, but still takes the new token",
    withMount((mount) => {
      assert.throws(() => mount.renew(renewed({ masters: "b:1" })), /server addresses/);
      assert.ok(mount.serves(renewed(), "key"));
    }),
  );
});
