/**
 * Records without a schema that one release leaves for the next: in a UFS, on a host or with a
 * client. Samples of JSON records are typed, so a changed type forces a change of the fixture.
 */
import { type BigIntStats, lstatSync, readdirSync, readFileSync, readlinkSync } from "node:fs";
import { join } from "node:path";
import { Readable } from "node:stream";
import { buffer } from "node:stream/consumers";
import { convertSectors } from "../../src/ufs/object-store/sector-cipher.ts";
import { writeNode } from "../../src/fuse/kernel/nodes.ts";
import type { SavedHandle } from "../../src/fuse/kernel/saved-handles.ts";
import { SavedState } from "../../src/fuse/saved-state.ts";
import * as supervisor from "../../src/fuse/supervisor/protocol.ts";
import { continuationToken } from "../../src/gateway/s3/listing/parameters.ts";
import {
  type Digest,
  formatUploadId,
  type UploadSettings,
} from "../../src/gateway/s3/multipart/upload.ts";
import { MountState } from "../../src/kubernetes/csi/mount-state.ts";
import { stateDirOf } from "../../src/lib/config/worker-state-dir.ts";
import type { InodeId } from "../../src/lib/ids.ts";
import { stagingPath, unlinkedPath } from "../../src/lib/reserved-names.ts";
import { trustFileName, trustFileText } from "../../src/security/tier-trust.ts";
import { createAuthority, issueCertificate } from "../../src/security/tls/authority.ts";
import { certificatesIn } from "../../src/security/tls/certificates.ts";
import type { Credentials } from "../../src/security/tls/credentials.ts";
import { LocalFileSystem } from "../../src/ufs/local/local.ts";
import { fingerprintOf } from "../../src/ufs/local/stat.ts";
import * as keys from "../../src/ufs/object-store/keys.ts";
import { nameOf, objectNameOf, parseName } from "../../src/ufs/object-store/names.ts";
import { hiddenCopyMetadata, objectFingerprint } from "../../src/ufs/object-store/responses.ts";
import { unionFingerprint } from "../../src/ufs/union/fingerprints.ts";
import { putProvenance, putWhiteout } from "../../src/ufs/union/whiteouts.ts";
import { withTempDir } from "../support/temp-dir.ts";

const inode = 5 as InodeId;
const mtime = { sec: 1, nsec: 2 };

/** Returns the files, links and directories that `write` creates in an empty directory. */
function treeOf(write: (directory: string) => Promise<void> | void) {
  return withTempDir(async (directory) => {
    await write(directory);
    const names = readdirSync(directory, { recursive: true, encoding: "utf8" }).sort();
    return Object.fromEntries(names.map((name) => [name, contentOf(join(directory, name))]));
  });
}

function contentOf(path: string): string {
  const stat = lstatSync(path);
  if (stat.isSymbolicLink()) return `link to ${readlinkSync(path)}`;
  return stat.isDirectory() ? "directory" : readFileSync(path, "utf8");
}

async function encrypted(text: string): Promise<string> {
  const place = { secret: "key", path: "a", offset: 3 * 2 ** 20 };
  const sectors = convertSectors("encrypt", place, Readable.from([Buffer.from(text)]));
  return (await buffer(sectors)).toString("hex");
}

async function ufsRecords() {
  const link = keys.linkMetadata("../a b%\xff", "link");
  const head = { ETag: '"0"', ContentLength: 1, LastModified: new Date(2000), $metadata: {} };
  const stat = { size: 1n, mtimeNs: 2n, ino: 3n, birthtimeNs: 4n, ctimeNs: 5n } as BigIntStats;
  const layer = { name: "hot" } as Parameters<typeof unionFingerprint>[0];
  return {
    attributes: keys.toMetadata({ mode: 0o1750, uid: 1, gid: 2, mtime }),
    link: [link, keys.linkBytes, String(keys.linkContent(link)).trimEnd()],
    hiddenCopy: hiddenCopyMetadata(head),
    hiddenKeys: [keys.replacedKey("root/a"), keys.noteKey("root", "root/a")],
    hiddenPaths: [unlinkedPath(inode, "cluster"), stagingPath("uuid", "cluster")],
    encryptedObjects: [await encrypted("short"), await encrypted("more than one AES block")],
    escapedNames: [nameOf(""), nameOf(".."), nameOf("a".repeat(300)), objectNameOf("a")],
    nonUtf8Name: parseName("a\xff", "write"),
    objectFingerprints: [objectFingerprint({ ETag: '"abc-2"' }), objectFingerprint(head)],
    localFingerprint: fingerprintOf(stat),
    unionFingerprint: unionFingerprint(layer, "abc"),
    unionMarkers: await treeOf(async (directory) => {
      const ufs = await LocalFileSystem.open(`file://${directory}`, Buffer.from(directory));
      await putWhiteout(ufs, "deleted", {});
      await putProvenance(ufs, "copy", { former: ["a"], now: "b", next: { size: 1, mtime } }, {});
      await ufs.close();
    }),
  };
}

function gatewayRecords() {
  const algorithm = "CRC32";
  return {
    continuationToken: continuationToken("a/b"),
    uploadId: formatUploadId(2 ** 40),
    upload: {
      metadata: { headers: { "content-type": "text/csv" }, tags: { a: "b" } },
      scheme: { algorithm, type: "COMPOSITE" },
    } satisfies UploadSettings,
    part: { etag: "abc", checksum: { algorithm, value: "AAAAAA==" } } satisfies Digest,
  };
}

function handoverRecords() {
  const node = { inode, generation: 3 };
  const nodeId = Buffer.alloc(8);
  writeNode(nodeId, 0, node);
  const lines: string[] = [];
  const handles = new SavedState([], (line) => void lines.push(line)).table<SavedHandle>("handles");
  handles.set(1, {
    request: 2,
    node,
    caller: { uid: 1, gid: 2, groups: [3] },
    flags: 2,
    version: 4,
    isDirect: false,
    backing: 6,
    state: { isDirty: false, wrote: true },
    hasLocked: true,
  });
  handles.delete(1);
  const backlog = { requests: ["AA=="], closes: ["AQ=="], failedHandles: [1] };
  const messages: (supervisor.ToServer | supervisor.ToSupervisor)[] = [
    { kind: "prepared", versions: [1] },
    { kind: "handOver" },
    { kind: "handedOver", requests: backlog.requests },
    {
      kind: "serve",
      version: supervisor.handoverVersion,
      hasDevice: true,
      entries: [["root/0", "1"]],
      backlog,
    },
    { kind: "serving", serving: { mountPoint: "/m", transport: "kernel", device: "0:1", pid: 2 } },
    { kind: "stopping" },
    { kind: "failed", message: "reason" },
  ];
  const descriptors = supervisor.inheritedDescriptor;
  return { descriptors, nodeId: nodeId.toString("hex"), lines, messages };
}

async function hostRecords() {
  const clusterName = "weir";
  const stateDirWith = (medium: "MEM" | "SSD") =>
    stateDirOf(
      { tiers: [{ medium, directories: ["/tier"], quotaBytes: 1 }], dataDir: "/data" },
      "host",
    );
  const credentials = { clusterName, tls: () => ({ options: { ca: "CA" } }) } as Credentials;
  const { signer } = await createAuthority(clusterName);
  const certificate = await issueCertificate(signer, { clusterName, role: "worker", name: "one" });
  return {
    stateDirs: [stateDirWith("MEM"), stateDirWith("SSD")],
    trustFile: { [trustFileName]: trustFileText(credentials) },
    certificateName: certificatesIn(certificate)[0]!.subjectAltName,
    csiMountPoint: new MountState("/state", "pod").mountPoint,
    csiMount: await treeOf((directory) => {
      const mount = new MountState(directory, "pod");
      const volume = { id: "pv", namespace: "team", path: "/a", isReadOnly: true, user: "ann" };
      mount.create({ ...volume, config: "{}", token: "token", ca: "CA" }, "key");
      mount.addTarget("/kubelet/target");
    }),
  };
}

/** Returns the content of the fixture `external.json`. */
export async function externalRecords() {
  return {
    ufs: await ufsRecords(),
    gateway: gatewayRecords(),
    handover: handoverRecords(),
    host: await hostRecords(),
  };
}
