/** MinIO with one drive. It is installed from conda-forge on first use. */
import { eventually } from "../eventually.ts";
import { freePorts } from "../free-ports.ts";
import { startServer } from "./announcing-server.ts";
import { condaPrefix } from "./conda.ts";
import { type OwnS3Server, testKeys } from "./s3-server.ts";

/** `environment` holds further settings of the server. */
export async function startMinio(environment: Record<string, string> = {}): Promise<OwnS3Server> {
  const prefix = condaPrefix("minio", "minio-server=2025.01.20.14.49.07");
  const [port] = await freePorts(1);
  const command = [`${prefix}/bin/minio`, "server", "--address", `127.0.0.1:${port}`, "data"];
  const server = await startServer(command, /API: (http:\S+)\s/, {
    MINIO_ROOT_USER: testKeys.accessKey,
    MINIO_ROOT_PASSWORD: testKeys.secretKey,
    MINIO_BROWSER: "off",
    MINIO_UPDATE: "off",
    ...environment,
  });
  const isReady = async () => (await fetch(`${server.address}/minio/health/cluster`)).ok;
  await eventually("MinIO to be ready", isReady, 120_000);
  return { ...testKeys, endpoint: server.address, close: () => server.close() };
}
