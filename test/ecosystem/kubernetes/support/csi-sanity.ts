/** Runs csi-sanity, the conformance suite of the Kubernetes CSI project, in the driver's pod. */
import { readFileSync } from "node:fs";
import { run } from "./cluster.ts";
import { driverName } from "./driver.ts";
import type { Release } from "./release.ts";

/**
 * csi-sanity can only get a volume from a controller, which a driver for static volumes lacks. This
 * program takes the place of a PersistentVolume: it names an existing directory, and runs the suite.
 */
const withStaticVolume = `
const grpc = require("/opt/weir/node_modules/@grpc/grpc-js");
const [path, program, ...args] = process.argv.slice(1);
// Encodes a Protocol Buffers field of fewer than 128 ASCII bytes.
const field = (id, text) => String.fromCharCode(id * 8 + 2, text.length) + text;
const volume = field(1, field(2, "sanity") + field(3, field(1, "path") + field(2, path)));
const server = new grpc.Server();
for (const [method, response] of [["CreateVolume", volume], ["DeleteVolume", ""]]) {
  const handler = (_, respond) => respond(null, response);
  server.register("/csi.v1.Controller/" + method, handler, Buffer.from, String, "unary");
}
server.bindAsync("unix:///tmp/controller.sock", grpc.ServerCredentials.createInsecure(), () => {
  require("node:child_process")
    .spawn(program, args, { stdio: "inherit" })
    .on("exit", (status) => process.exit(status ?? 1));
});`;

/** Checks the Identity and Node services, and returns the reports. Rejects if a check fails. */
export async function runCsiSanity(
  driver: Release,
  volume: { path: string; secret: Readonly<Record<string, string>> },
): Promise<{ identity: string; node: string }> {
  const { namespace } = driver;
  const pod = (await namespace.pods(driver.selector("csi")))[0]!.metadata!.name!;
  const upload = (file: string, content: string | Uint8Array) =>
    namespace.exec(pod, ["sh", "-c", `cat >${file} && chmod 700 ${file}`], content);
  const program = await run(["sh", "scripts/kubernetes/csi-sanity.sh"]);
  await upload("/tmp/csi-sanity", readFileSync(program.trim()));
  await upload("/tmp/secrets.yaml", JSON.stringify({ NodePublishVolumeSecret: volume.secret }));
  // kubelet removes directories that belong to no pod, so the target is in the driver pod's own.
  const uid = await namespace.kubectl("get", "pod", pod, "--output=jsonpath={.metadata.uid}");
  const sanity = [
    "/tmp/csi-sanity",
    `--csi.endpoint=unix:///var/lib/kubelet/plugins/${driverName(namespace)}/csi.sock`,
    `--csi.mountdir=/var/lib/kubelet/pods/${uid}/sanity`,
    "--csi.secrets=/tmp/secrets.yaml",
    "--ginkgo.no-color",
  ];
  return {
    identity: await namespace.exec(pod, [...sanity, "--ginkgo.focus=Identity Service"]),
    node: await namespace.exec(pod, [
      ...["node", "--input-type=commonjs", "--eval", withStaticVolume, volume.path, ...sanity],
      "--csi.controllerendpoint=unix:///tmp/controller.sock",
      "--ginkgo.focus=Node Service",
    ]),
  };
}
