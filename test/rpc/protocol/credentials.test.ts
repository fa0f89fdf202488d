import assert from "node:assert/strict";
import { createSecretKey } from "node:crypto";
import { type MountId, rootInodeId, type SessionId } from "../../../src/lib/ids.ts";
import { decode, encode } from "../../../src/lib/codec/schema.ts";
import { type Command, entryPayload } from "../../../src/rpc/protocol/commands.ts";
import {
  decryptedOptions,
  payloadWithoutCredentials,
  withoutCredentials,
  withSealedCredentials,
} from "../../../src/rpc/protocol/credentials.ts";

const options = { endpoint: "http://x", accessKey: "hush-key", secretKey: "hush-secret" };
const shown = { endpoint: "http://x", accessKey: "hidden", secretKey: "hidden" };

function payloadOf(...commands: Command[]): Buffer {
  const request = { session: 1 as SessionId, sequence: 1, acknowledgedBelow: 0, atomic: false };
  const wallTime = { sec: 1, nsec: 0 };
  return encode(entryPayload, {
    clusterTimeMs: 5,
    wallTime,
    requests: [{ ...request, commands, caller: "superuser" }],
  });
}

describe("UFS credentials", () => {
  it("are excluded from displayable options, as are unknown options", () => {
    const more = { ...options, pathStyle: "true", sessionToken: "hush", futureKey: "hush" };
    assert.deepEqual(withoutCredentials(more), { endpoint: "http://x", pathStyle: "true" });
  });

  it("are redacted from every command without changing other fields", () => {
    const layer = { name: "hot", uri: "s3://b", readOnly: false };
    const mount = { kind: "mount" as const, parent: rootInodeId, name: "m", readOnly: false };
    const update = {
      kind: "updateMount" as const,
      mount: 2 as MountId,
      unset: ["secretKey"],
      readOnly: undefined,
      shared: true,
      overlap: undefined,
    };
    const change = { name: "hot", uri: undefined, readOnly: undefined, unset: [] };
    const found = {
      kind: "bootstrap" as const,
      hiddenKey: "key",
      clusterId: "c",
      clusterName: "w",
      blockSizeBytes: 1,
      rootUri: "s3://b",
      uid: 0,
      gid: 0,
      version: 1,
    };
    const payload = payloadOf(
      { ...mount, uri: "s3://b", options },
      { ...mount, uri: "", options: {}, layers: [{ ...layer, options }], writeLayer: "hot" },
      { ...update, set: options, layers: [{ ...change, set: options }] },
      { ...found, rootOptions: options },
    );
    const hidden = payloadWithoutCredentials(payload);
    assert(!Buffer.from(hidden).toString("latin1").includes("hush"));
    const wanted = payloadOf(
      { ...mount, uri: "s3://b", options: shown },
      { ...mount, uri: "", options: {}, layers: [{ ...layer, options: shown }], writeLayer: "hot" },
      { ...update, set: shown, layers: [{ ...change, set: shown }] },
      { ...found, rootOptions: shown, hiddenKey: "hidden" },
    );
    assert.deepEqual(decode(entryPayload, hidden, "it"), decode(entryPayload, wanted, "it"));
  });

  it("are encrypted in every command and decrypt only with the same secret", () => {
    const [secret, other] = [1, 2].map((byte) => createSecretKey(Buffer.alloc(32, byte)));
    const update: Command = {
      kind: "updateMount",
      mount: 2 as MountId,
      set: options,
      unset: [],
      readOnly: undefined,
      shared: undefined,
      overlap: undefined,
      layers: undefined,
    };
    const sealed = withSealedCredentials(update, secret!);
    assert(!JSON.stringify(sealed).includes("hush"));
    assert.notDeepEqual(withSealedCredentials(update, secret!), sealed, "a nonce came again");
    const store = { uri: "s3://b", options: sealed.set };
    assert.deepEqual(decryptedOptions(store, [secret!]), options);
    for (const wrong of [other, undefined]) {
      assert.throws(
        () => decryptedOptions(store, wrong ? [wrong] : []),
        /s3:\/\/b: cannot decrypt "accessKey" and "secretKey" .* PATH --option accessKey=\S+ --option secretKey=/,
      );
    }
    const exchanged = { ...sealed.set, accessKey: sealed.set["secretKey"]! };
    assert.throws(
      () => decryptedOptions({ ...store, options: exchanged }, [secret!]),
      /"accessKey"/,
    );
  });

  it("are read as plaintext if stored before a secret was set", () => {
    const secret = createSecretKey(Buffer.alloc(32, 1));
    assert.deepEqual(decryptedOptions({ uri: "s3://b", options }, [secret]), options);
  });

  it("leave an entry without credentials byte-identical", () => {
    const payload = payloadOf({ kind: "touchSessions", sessions: [] });
    assert.equal(payloadWithoutCredentials(payload), payload);
  });
});
