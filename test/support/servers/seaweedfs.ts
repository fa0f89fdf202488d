/** SeaweedFS with its S3 gateway, in one process. It is installed from conda-forge on first use. */
import { eventually } from "../eventually.ts";
import { freePorts } from "../free-ports.ts";
import { startServer } from "./announcing-server.ts";
import { condaPrefix } from "./conda.ts";
import { type OwnS3Server, testKeys } from "./s3-server.ts";

export async function startSeaweedFs(): Promise<OwnS3Server> {
  const prefix = condaPrefix("seaweedfs", "seaweedfs=4.18");
  const ports = await freePorts(8);
  const command = [
    ...[`${prefix}/bin/weed`, "-logtostderr=true", "server", "-s3", "-dir=."],
    ...["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.peers=none", "-master.telemetry=false"],
    ...["-s3.port.iceberg=0", "-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock"],
    // Each bucket takes a volume of its own.
    "-volume.max=100",
    ...["s3", "master", "volume", "filer"].flatMap((part, i) => [
      `-${part}.port=${ports[2 * i]}`,
      `-${part}.port.grpc=${ports[2 * i + 1]}`,
    ]),
  ];
  const server = await startServer(command, /S3 API Server .* port (\d+)\s/, {
    // By default, the first write to a bucket waits for seven new volumes.
    WEED_MASTER_VOLUME_GROWTH_COPY_1: "1",
    AWS_ACCESS_KEY_ID: testKeys.accessKey,
    AWS_SECRET_ACCESS_KEY: testKeys.secretKey,
  });
  // After its first volume, a new master creates no other for about 15 s.
  for (const collection of ["first", "second"]) {
    const url = `http://127.0.0.1:${ports[2]}/dir/assign?collection=${collection}`;
    await eventually("SeaweedFS to create a volume", async () => (await fetch(url)).ok, 120_000);
  }
  return { ...testKeys, endpoint: `http://127.0.0.1:${ports[0]}`, close: () => server.close() };
}
