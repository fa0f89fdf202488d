/** fake-gcs-server, an emulator of Google Cloud Storage. It is built with Go on first use. */
import { execFileSync } from "node:child_process";
import { join } from "node:path";
import { type Bucket, Storage } from "@google-cloud/storage";
import { PassThroughClient } from "google-auth-library";
import { freePorts } from "../../../src/cli/start/ports.ts";
import { startServer } from "./announcing-server.ts";

export interface FakeGcs {
  /** The options of a mount. */
  readonly options: { endpoint: string; anonymous: string };
  /** Creates a bucket, and returns a client that bypasses Weir. */
  createBucket(name: string): Promise<Bucket>;
  close(): Promise<void>;
}

export async function startFakeGcs(): Promise<FakeGcs> {
  const command = [install(), "-scheme=http", "-backend=memory", "-host=127.0.0.1"];
  const [port] = await freePorts(1);
  const server = await startServer([...command, `-port=${port}`], /started at ([^"]+)"/);
  const anonymous = { projectId: "test", authClient: new PassThroughClient() };
  const storage = new Storage({ apiEndpoint: server.address, ...anonymous });
  return {
    options: { endpoint: server.address, anonymous: "true" },
    createBucket: async (name) => (await storage.createBucket(name))[0],
    close: () => server.close(),
  };
}

function install(): string {
  const script = join(import.meta.dirname, "../../../scripts/go-install.sh");
  const fastBuild = ["-tags=disable_grpc_modules", "-gcflags=all=-N -l -dwarf=false"];
  const words = [script, "github.com/fsouza/fake-gcs-server", "v1.56.1", ...fastBuild];
  return execFileSync("sh", words, { encoding: "utf8", stdio: ["ignore", "pipe", 2] }).trim();
}
