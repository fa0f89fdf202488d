import assert from "node:assert/strict";
import { createSecretKey, randomBytes } from "node:crypto";
import { allowsRead } from "../../src/blocks/access.ts";
import { withTokenRenewal } from "../../src/client/token-renewal.ts";
import { systemClock } from "../../src/lib/clock.ts";
import {
  type BlockToken,
  BlockTokens,
  digestOf,
  locationDigest,
  withExtension,
} from "../../src/security/block-tokens.ts";
import { type MountId, rootInodeId } from "../../src/lib/ids.ts";
import { blockFileOfObject, objectId } from "../../src/security/object-ids.ts";
import { plainCopyOf, publicCopyOf } from "../../src/security/public-copies.ts";
import { rowKeyOf, rowProof, sealRow, unsealRow } from "../../src/security/sealed-rows.ts";
import { Keyring } from "../../src/security/keyring.ts";
import { activeEntry, retiredEntry, Revocations } from "../../src/security/revocations.ts";
import { secretFingerprint } from "../../src/security/tls/credentials.ts";

describe("A block token that is renewed during a rotation", () => {
  it("does not outlive the secret of the original", () => {
    const secrets = [0, 1].map(() => createSecretKey(randomBytes(32)));
    const revocations = new Revocations();
    const tokens = new BlockTokens(
      new Keyring(() => secrets, revocations),
      60_000,
      systemClock,
      () => undefined,
    );
    const forged = tokens.issue({ mode: "read", owner: "thief", grants: [] });
    revocations.add([activeEntry(secretFingerprint(secrets[1]))]);
    const renewed = tokens.reissue(forged);
    const extended = tokens.extend(forged).token;
    assert.ok(tokens.isAuthentic(renewed));
    revocations.add([retiredEntry(secretFingerprint(secrets[0]))]);
    assert.ok(!tokens.isAuthentic(renewed));
    assert.throws(() => tokens.verify(extended), { code: "Unauthenticated" });
    assert.throws(() => tokens.reissue(renewed), { code: "Unauthenticated" });
  });
});

describe("The token for a data set", () => {
  const secrets = [createSecretKey(randomBytes(32))];

  it("opens the objects in its index, and nothing else", () => {
    const keyring = new Keyring(() => secrets, new Revocations());
    const tokens = new BlockTokens(keyring, 60_000, systemClock, () => undefined);
    tokens.objectKey = "secret";
    const [own, other] = [7 as MountId, 8 as MountId];
    const token = tokens.issue({ mode: "read", owner: "ann", grants: [], dataSet: own });
    const grantOf = (key: string, dataSet: MountId) => {
      return {
        ...blockFileOfObject(objectId(key, dataSet, 5, "digest"), dataSet),
        size: 5,
        ufs: "digest",
      };
    };
    const indexed = grantOf("secret", own);
    assert.ok(tokens.isAuthentic({ ...token, grants: [indexed] }));
    const forged = [
      grantOf("secret", other),
      grantOf("guess", own),
      { ...indexed, size: 6 },
      { ...indexed, ufs: "another object" },
      { ...indexed, inode: rootInodeId },
      { ...indexed, ...blockFileOfObject(objectId("secret", own, 5, "digest"), other) },
    ];
    for (const grant of forged)
      assert.ok(!tokens.isAuthentic({ ...token, grants: [indexed, grant] }));
    assert.ok(!tokens.isAuthentic({ ...token, dataSet: other, grants: [forged[0]!] }));
    assert.ok(!tokens.isAuthentic({ ...token, dataSet: undefined, grants: [indexed] }));
  });

  it("opens only public copies to a user whose rights are checked", () => {
    const keyring = new Keyring(() => secrets, new Revocations());
    const tokens = new BlockTokens(keyring, 60_000, systemClock, () => undefined);
    tokens.objectKey = "secret";
    const mountId = 7 as MountId;
    const rights = { mode: "read", owner: "ann", grants: [], dataSet: mountId } as const;
    const token = tokens.issue({ ...rights, isPublicOnly: true });
    const id = objectId(
      "secret",
      mountId,
      5,
      locationDigest({ mountId, path: "f", fingerprint: "e" }),
    );
    const plain = { blockFile: blockFileOfObject(id, mountId), fingerprint: "e" };
    const copy = publicCopyOf(plain, 1_700_000_000);
    assert.deepEqual(plainCopyOf(copy), { ...plain, writtenSec: 1_700_000_000 });
    const opens = ({ blockFile, fingerprint }: typeof plain, given = token) => {
      const ufs = { mountId, path: "f", fingerprint, blockOffset: 0 };
      const sent = { ...given, grants: [{ ...blockFile, size: 5, ufs: locationDigest(ufs) }] };
      const read = { blockFile, blockIndex: 0, blockLength: 5, offset: 0, length: 5, ufs };
      return tokens.isAuthentic(sent) && allowsRead(sent, read, 1024);
    };
    assert.ok(opens(copy));
    assert.ok(opens(plain, tokens.issue(rights)));
    assert.ok(!opens(plain));
    assert.ok(!opens(plain, { ...token, isPublicOnly: undefined }));
    assert.ok(!opens({ ...plain, fingerprint: copy.fingerprint }));
    assert.ok(!opens({ ...copy, fingerprint: plain.fingerprint }));
    assert.ok(!opens({ ...plain, blockFile: blockFileOfObject(id, undefined) }));
  });

  it("opens sealed rows, and confirms no guess of their fingerprints", () => {
    const keyring = new Keyring(() => secrets, new Revocations());
    const tokens = new BlockTokens(keyring, 60_000, systemClock, () => undefined);
    tokens.objectKey = "secret";
    const [mountId, size, path] = [7 as MountId, 5, "f"];
    const limits = { dataSet: mountId, isPublicOnly: true, isSealedOnly: true };
    const token = tokens.issue({ mode: "read", owner: "ann", grants: [], ...limits });
    const [rowKey, md5] = [rowKeyOf("secret", mountId), "0123456789abcdef".repeat(2)];
    for (const fingerprint of [md5, `${md5}-3"version`, `layer:${md5}`, "0x8DÄ"]) {
      const id = objectId("secret", mountId, size, digestOf(mountId, path, fingerprint));
      const plain = { blockFile: blockFileOfObject(id, mountId), fingerprint };
      const { blockFile } = plain;
      const sealed = sealRow(rowKey, plain, (each) =>
        rowProof("secret", mountId, { ...blockFile, size, ufs: digestOf(mountId, path, each) }),
      );
      assert.ok(!sealed.includes(md5));
      assert.equal(unsealRow(rowKey, blockFile, sealed), fingerprint);
      const opens = (object: typeof plain, other = {}) => {
        const copy = publicCopyOf(object, 1_700_000_000);
        const ufs = locationDigest({ mountId, path, fingerprint: copy.fingerprint, ...other });
        return tokens.isAuthentic({
          ...token,
          grants: [{ ...copy.blockFile, size, ufs, ...other }],
        });
      };
      const row = { blockFile, fingerprint: sealed };
      assert.ok(opens(row));
      assert.ok(!opens(row, { path: "g" }) && !opens(row, { size: 6 }));
      assert.ok(!opens({ blockFile, fingerprint: `${sealed}A` }));
      assert.ok(!opens({ ...row, blockFile: blockFileOfObject("0".repeat(22), mountId) }));
      assert.ok(!opens(plain));
      assert.ok(!opens({ fingerprint, blockFile: blockFileOfObject(id, undefined) }));
    }
  });
});

describe("The extension of a read token", () => {
  const lifetimeMs = 60_000;
  let nowMs = 0;
  const clock = { wallMs: () => nowMs };
  const secrets = [createSecretKey(randomBytes(32))];
  const tokens = new BlockTokens(
    new Keyring(() => secrets, new Revocations()),
    lifetimeMs,
    clock,
    () => undefined,
  );
  const issue = (owner: string, mode: BlockToken["mode"] = "read") =>
    tokens.issue({ mode, owner, grants: [] }, ++nowMs);

  it("serves only unchanged read tokens of its owner, for one lifetime", () => {
    const own = issue("ann");
    const others = [issue("bob"), issue("ann", "write"), issue("ann", "create")];
    others.push({ ...issue("bob"), owner: "ann" }, { ...own, mayLoad: true });
    nowMs += lifetimeMs;
    const key = tokens.extend(issue("ann")).extensionKey!;
    const refuses = (token: BlockToken) =>
      assert.throws(() => tokens.verify(token), { code: "Unauthenticated" });
    tokens.verify(withExtension(own, key));
    for (const token of others) refuses(withExtension(token, key));
    nowMs += lifetimeMs;
    refuses(withExtension(own, key));
    refuses(withExtension(own, { ...key, expiresAtMs: nowMs + 1 }));
  });

  it("does not let an observer keep another token of the owner valid", async () => {
    const [captured, ...inUse] = [issue("ann"), issue("ann"), issue("ann")];
    const client = withTokenRenewal({} as never, async (token) => tokens.extend(token), clock);
    nowMs += lifetimeMs;
    for (const token of inUse) {
      const { extension } = tokens.verify(await client.currentToken!(token));
      assert.throws(() => tokens.verify({ ...captured, extension }), { code: "Unauthenticated" });
    }
  });

  it("is requested once per owner and lifetime, for any number of files", async () => {
    const files = Array.from({ length: 100 }, (_, i) => issue(i % 2 ? "ann" : "bob"));
    let calls = 0;
    const renew = async (token: BlockToken) => {
      calls++;
      return tokens.extend(token);
    };
    const client = withTokenRenewal({} as never, renew, clock);
    for (const epoch of [1, 2]) {
      nowMs += lifetimeMs;
      for (const token of files)
        assert.equal(tokens.verify(await client.currentToken!(token)).signature, token.signature);
      assert.equal(calls, 2 * epoch);
    }
  });
});
