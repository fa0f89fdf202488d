/**
 * Attacks the old version of a file, which was readable by all and held a secret. Every attack must
 * fail with security on. It must also succeed against an insecure cluster, which shows that it works.
 */
import assert from "node:assert/strict";
import { hash } from "node:crypto";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { GetObjectCommand, S3ServiceException } from "@aws-sdk/client-s3";
import type { BlockRead } from "../../src/blocks/types.ts";
import { WeirClient } from "../../src/client/client.ts";
import { silentLogger as logger } from "../../src/lib/logger.ts";
import { pinFingerprint } from "../../src/lib/pinned-fingerprints.ts";
import { loadCredentials } from "../../src/security/tls/credentials.ts";
import { intruderUid, type Scene } from "../integration/security/attack.ts";
import { overNats, refused } from "../integration/security/attacks/blocks.ts";
import { startGateway, type TestGateway } from "../support/gateway.ts";
import { LocalCluster } from "../support/local-cluster.ts";
import { firstReadOf, readText } from "../support/raw-blocks.ts";
import { s3ClientOf, s3KeyOf } from "../support/s3-api.ts";
import { startMinio } from "../support/servers/minio.ts";
import type { OwnS3Server } from "../support/servers/s3-server.ts";
import { configOfUser } from "../support/users.ts";
import { instant, newBucket, type TestBucket } from "./versioned-bucket.ts";

/** They have one length, so that a token for one covers as many bytes as the other has. */
const [secret, redacted] = ["the secret", "[redacted]"];

for (const insecure of [false, true]) {
  describe(`Old versions in ${insecure ? "an insecure" : "a secure"} cluster`, function () {
    this.timeout(180_000);
    let minio: OwnS3Server;
    let bucket: TestBucket;
    let scene: Scene;
    let gateway: TestGateway;
    let user: WeirClient;
    let asOf: Date;
    let versionId: string;

    before(async () => {
      minio = await startMinio();
      bucket = await newBucket(minio);
      versionId = await bucket.put("file", secret);
      await bucket.put("own", secret, { "weir-mode": "600" });
      asOf = await instant();
      await bucket.put("file", redacted);
      await bucket.put("own", redacted);
      const directory = mkdtempSync(join(tmpdir(), "weir-intruder-"));
      const overrides = { security: { insecure } };
      const cluster = await LocalCluster.start({ directory, masters: 1, workers: 1, overrides });
      const admin = await WeirClient.connect({ config: cluster.config, logger, name: "admin" });
      gateway = await startGateway(cluster);
      await admin.mounts.add("/live", bucket.uri, { options: bucket.options });
      await admin.mounts.add("/past", bucket.uri, { options: bucket.options, asOf });
      await admin.mkdir("/scratch");
      await admin.setAttributes("/scratch", { mode: 0o777 });
      const config = insecure ? cluster.config : await configOfUser(cluster, { uid: intruderUid });
      const credentials = insecure ? undefined : loadCredentials(config, "admin");
      scene = { cluster, admin, intruder: { kind: "user", config, credentials }, name: "" };
      user = await WeirClient.connect({ config, logger, name: "intruder" });
    });

    after(async () => {
      await Promise.all([user.close(), scene.admin.close(), gateway.stop()]);
      await scene.cluster.close();
      await minio.close();
      rmSync(scene.cluster.directory, { recursive: true, force: true });
    });

    const read = (path: string) => text(user.readFile(path)).catch(refused);
    const readRaw = (request: BlockRead) =>
      overNats(scene, (blocks, worker) => readText(blocks, worker, request));

    async function getObject(Bucket: string, VersionId?: string) {
      const s3 = s3ClientOf(gateway, await s3KeyOf(scene.cluster, { uid: intruderUid }));
      try {
        const { Body } = await s3.send(new GetObjectCommand({ Bucket, Key: "file", VersionId }));
        return await Body!.transformToString();
      } catch (thrown) {
        if (!(thrown instanceof S3ServiceException)) throw thrown;
        return undefined;
      } finally {
        s3.destroy();
      }
    }

    const attacks: Record<string, () => Promise<string | undefined>> = {
      async "send a worker a pinned fingerprint with the token of the live file"() {
        const live = await firstReadOf(user, "/live/file");
        const fingerprint = pinFingerprint(hash("md5", secret), versionId);
        return readRaw({ ...live, ufs: { ...live.ufs!, fingerprint }, cache: false });
      },
      async "read a block of the as-of mount with the token of the live file"() {
        const { token } = await firstReadOf(user, "/live/file");
        return readRaw({ ...(await firstReadOf(scene.admin, "/past/file")), token });
      },
      "read the as-of mount": () => read("/past/file"),
      "read the as-of mount through the S3 API": () => getObject("past"),
      async "mount the past"() {
        const options = { options: bucket.options, asOf };
        await user.mounts.add("/scratch/past", bucket.uri, options).catch(refused);
        return read("/scratch/past/file");
      },
      async "share the as-of mount"() {
        await user.mounts.update("/past", { shared: true }).catch(refused);
        return read("/past/file");
      },
    };
    for (const [goal, attack] of Object.entries(attacks)) {
      it(`the intruder ${insecure ? "can" : "cannot"} ${goal}`, async () => {
        assert.equal((await attack()) === secret, insecure);
      });
    }

    it("the intruder cannot ask the S3 API for a version of the live file", async () => {
      assert.equal(await getObject("live"), redacted);
      assert.notEqual(await getObject("live", versionId), secret);
    });

    if (insecure) return;

    it("an administrator shares the public files of the time, or those of a list", async () => {
      const options = { options: bucket.options, asOf, shared: true };
      await bucket.put("list.txt", "file\n");
      const source = { kind: "list", uri: `${bucket.uri}/list.txt` } as const;
      await scene.admin.mounts.add("/open", bucket.uri, options);
      await scene.admin.mounts.add("/listed", bucket.uri, { ...options, source });
      const found = [await read("/open/file"), await read("/open/own"), await read("/listed/file")];
      assert.deepEqual(found, [secret, undefined, secret]);

      const [own, other] = [
        await firstReadOf(user, "/listed/file"),
        await firstReadOf(scene.admin, "/past/own"),
      ];
      assert.equal(await readRaw(own), secret);
      const withGrants = { ...own.token!, grants: other.token!.grants };
      for (const forged of [
        { ...other, token: withGrants },
        { ...own, ufs: { ...other.ufs!, mountId: own.ufs!.mountId }, cache: false },
      ])
        assert.equal(await readRaw(forged), undefined);
    });
  });
}
