/** Names, hashes and signatures that every release of one format must compute identically. */
import { createPublicKey, createSecretKey, type X509Certificate } from "node:crypto";
import { inboxRoot, threadSubject, workerSubject } from "../../src/blocks/messages.ts";
import { pageBytes, stripeBytes } from "../../src/blocks/pages.ts";
import { unitBytes } from "../../src/lib/codec/chunk-checksums.ts";
import { Placement } from "../../src/rpc/placement.ts";
import * as feed from "../../src/rpc/protocol/master/feed.ts";
import { maxMessageBytes, streamWindow } from "../../src/rpc/tcp/wire.ts";
import * as objectRecord from "../../src/gateway/s3/objects/record.ts";
import { frameHeader } from "../../src/lib/codec/framing.ts";
import { createOutputHash } from "../../src/lib/codec/output-hash.ts";
import type { InodeId, MountId, SessionId, WorkerId, WriteId } from "../../src/lib/ids.ts";
import * as reservedNames from "../../src/lib/reserved-names.ts";
import { capabilitiesByScheme } from "../../src/lib/ufs-capabilities.ts";
import * as keys from "../../src/master/state/core/keys.ts";
import * as xattrs from "../../src/rpc/inode-rules/xattr.ts";
import { BlockTokens, locationDigest } from "../../src/security/block-tokens.ts";
import { certificateId } from "../../src/security/tls/certificates.ts";
import { secretFingerprint } from "../../src/security/tls/credentials.ts";
import { Keyring } from "../../src/security/keyring.ts";
import { natsTrust } from "../../src/security/nats-logins/account.ts";
import { hashOf, publicTokenKey, s3SecretOf } from "../../src/master/auth/token-keys.ts";

export const secret = createSecretKey(Buffer.from("the cluster secret of the golden fixtures"));

const blockFile = { inode: 5 as InodeId, writeId: 9217 as WriteId };

/** Sample arguments of the key functions that do not accept numbers. */
const keyArguments: Readonly<Record<string, unknown[]>> = {
  counterKey: ["Inode"],
  extentKey: [{ id: 1, cleared: { generation: 2 } }, 3],
  garbageKey: [{ retiredAtMs: 1, ...blockFile }],
  jobNameKey: [{ uid: 1, isAdmin: false }, "name"],
  keptAttemptsKey: [{ uid: 1, isAdmin: false, path: "/out" }],
  runTagKey: [{ uid: 1, isAdmin: false }, "tag"],
  uploadNameKey: [1, 2, { key: "key", id: 3 }],
  workerUuidKey: ["uuid"],
};

function metastoreKeys(): [string, string][] {
  return Object.entries(keys)
    .filter(([name]) => name.endsWith("Key") && !/^is|^parse|OfKey$/.test(name))
    .map(([name, key]) => {
      const args = keyArguments[name] ?? [2 ** 40 + 1, 34, 3];
      const built: unknown = typeof key === "function" ? Reflect.apply(key, undefined, args) : key;
      return [name, encodeURI(String(built))];
    });
}

/** Masters that disagree on a capability would apply the same log differently. */
function ufsCapabilities(): [string, string][] {
  return [...capabilitiesByScheme].flatMap(([scheme, capabilities]) =>
    Object.entries(capabilities).map(([name, value]): [string, string] => [
      `ufs.${scheme}.${name}`,
      JSON.stringify(value),
    ]),
  );
}

function stringsOf(module: Record<string, unknown>): [string, string][] {
  return Object.entries(module).filter(
    (entry): entry is [string, string] => typeof entry[1] === "string",
  );
}

/** Releases that disagree on the owners of stripes would each fill the cache with their own copy. */
function stripeOwners(): string {
  const placement = new Placement(
    [1, 2, 3, 4].map((id) => ({
      id: id as WorkerId,
      uuid: `uuid-${id}`,
      state: "live",
      tiers: [{ quotaBytes: id * 2 ** 30 }],
    })),
  );
  const stripe = { inode: blockFile.inode, blockSizeBytes: 2 ** 26 };
  const rankOf = (index: number) => placement.rank({ ...stripe, offset: index * stripeBytes });
  return Array.from({ length: 16 }, (_, index) => rankOf(index).join("")).join();
}

export async function derivedValues(): Promise<Record<string, string>> {
  const ufs = locationDigest({ mountId: 1 as MountId, path: "a", fingerprint: "etag" });
  const blockTokens = new BlockTokens(
    new Keyring(() => [secret]),
    1000,
    { wallMs: () => 1 },
    () => ({ clusterId: "cluster", restoredAt: 7 }),
  );
  const grants = [{ ...blockFile, size: 1, ufs }];
  const certificate = { publicKey: createPublicKey(publicTokenKey(secret)) } as X509Certificate;
  return {
    ...Object.fromEntries([
      ...metastoreKeys(),
      ...ufsCapabilities(),
      ...[reservedNames, objectRecord, xattrs].flatMap(stringsOf),
    ]),
    frameHeader: frameHeader(Buffer.from("payload")).toString("hex"),
    workerSubject: workerSubject("weir", 1 as WorkerId),
    inboxRoot: inboxRoot("weir"),
    threadSubject: threadSubject("weir", 1 as WorkerId, `${inboxRoot("weir")}.connection.stream`),
    // With other numbers, an older mount would silently watch the wrong inodes.
    feedTopics: [
      feed.inodeTopic(blockFile.inode),
      feed.directoryTopic(blockFile.inode),
      feed.sessionTopic(7 as SessionId),
      feed.leaseRecallsTopic,
    ].join(),
    // Both ends of a connection assume these, and no message carries them.
    sizes: JSON.stringify({ unitBytes, pageBytes, stripeBytes, maxMessageBytes, streamWindow }),
    stripeOwners: stripeOwners(),
    outputHash: createOutputHash().update("output").digest("hex"),
    secretFingerprint: secretFingerprint(secret),
    // Another id would make every revoked certificate valid again.
    certificateId: certificateId(certificate),
    userTokenKey: publicTokenKey(secret),
    userTokenHash: hashOf("token"),
    s3Secret: s3SecretOf("token"),
    blockTokenSignature: blockTokens.issue({ mode: "read", owner: "ann", grants }).signature,
    natsAccount: (await natsTrust({ clusterName: "weir", server: "nats-1" }, [secret], ["id"]))
      .accountJwt,
  };
}
