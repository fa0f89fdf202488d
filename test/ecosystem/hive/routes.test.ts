/** Mounts buckets of a real S3 server in several ways, and runs Routes.java on them. */
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import { useGatewayCluster } from "../../integration/gateway/gateway-cluster.ts";
import { s3Server } from "../../support/servers/s3-server.ts";
import { configOfUser } from "../../support/users.ts";
import { clientOf, installSpark, s3aProperties } from "./setup.ts";

const timeoutMs = 840_000;

describe("Routing of s3a:// [needs: maven] [needs: venv] [needs: s3]", function () {
  this.timeout(timeoutMs);
  const parts = useGatewayCluster();

  it("behaves like S3A, and changes mounted keys only through Weir", async () => {
    const { admin, cluster, gateway } = parts;
    const [store, spark] = await Promise.all([s3Server(), installSpark(cluster.directory)]);
    const bucket = randomUUID();
    const s3 = clientOf(store);
    for (const Bucket of [bucket, `${bucket}-whole`]) await s3.createBucket({ Bucket });
    // The last key must not lead operations on /span out of that directory.
    for (const Key of ["frozen/ro/file", "private/file", "span/../stray"]) {
      await s3.putObject({ Bucket: bucket, Key, Body: "old" });
    }
    s3.destroy();
    const options = { ...store, uid: "1000", gid: "1000" };
    await admin.setAttributes("/", { uid: 1000 });
    await admin.mounts.add("/whole", `s3://${bucket}-whole`, { options });
    for (const name of ["rw", "span/in", "leaving", "own"]) {
      await admin.mounts.add(`/${name.replace("/", "-")}`, `s3://${bucket}/${name}`, { options });
    }
    await admin.policies.set("/whole", { writeType: "MUST_CACHE" });
    await admin.mounts.add("/ro", `s3://${bucket}/frozen/ro`, { options, readOnly: true });
    await admin.mkdir("/admin", { mode: 0o700 });
    await admin.mounts.add("/admin/private", `s3://${bucket}/private`, { options });
    await mkdir(join(cluster.directory, "disk"));
    await admin.mkdir("/own/closed", { mode: 0o700 });
    await admin.writeFile("/own/closed/f", Buffer.from("secret"), { mode: 0o600 });
    for (const path of ["/own/closed", "/own/closed/f"])
      await admin.setAttributes(path, { uid: 1000 });
    await admin.mkdir("/rw/nest");
    await admin.mounts.add("/rw/nest/disk", `file://${cluster.directory}/disk`);

    const env = {
      ...spark,
      BUCKET: bucket,
      ADMIN_TOKEN: gateway.adminToken,
      WEIR_ENDPOINT: gateway.url,
      WEIR_TOKEN: (await configOfUser(cluster, { uid: 1000 })).security.token,
    };
    const jars = [env.WEIR_JAR, `${env.SPARK_HOME}/jars/*`, env.SPARK_DIST_CLASSPATH].join(":");
    const program = join(import.meta.dirname, "Routes.java");
    const args = ["-cp", jars, program, ...s3aProperties(store, cluster.directory)];
    const child = spawn("java", args, { env, stdio: "inherit", timeout: timeoutMs });
    assert.deepEqual(await once(child, "exit"), [0, null], "JUnit's report is above");
  });
});
