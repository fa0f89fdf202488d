/** Azurite, Microsoft's emulator of Azure Storage. It is installed from npm on first use. */
import { execFileSync } from "node:child_process";
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { ContainerClient, StorageSharedKeyCredential } from "@azure/storage-blob";
import { type AnnouncingServer, startServer } from "./announcing-server.ts";

const version = "3.35.0";
const prefix = join(import.meta.dirname, `../../../node_modules/.cache/azurite-${version}`);
const [account, accountKey] = ["contoso", btoa("weir-test-secret")];

export class Azurite {
  readonly #server: AnnouncingServer;
  /** The options of a mount. */
  readonly options: { account: string; accountKey: string; endpoint: string };

  private constructor(server: AnnouncingServer) {
    this.#server = server;
    this.options = { account, accountKey, endpoint: `${server.address}/${account}` };
  }

  /** With the files of a certificate, it serves TLS and accepts Entra ID tokens. */
  static async start(tls?: { cert: string; key: string }): Promise<Azurite> {
    install();
    const flags = tls ? ["--oauth", "basic", "--cert", tls.cert, "--key", tls.key] : [];
    const command = [
      ...[process.execPath, join(prefix, "node_modules/.bin/azurite-blob"), ...flags],
      ...["--blobPort=0", "--inMemoryPersistence", "--silent", "--disableTelemetry"],
      // The SDK announces a newer API version than this release knows.
      "--skipApiVersionCheck",
    ];
    const environment = {
      AZURITE_ACCOUNTS: `${account}:${accountKey}`,
      // Azurite sends itself a request to check the source of a copy.
      NODE_EXTRA_CA_CERTS: tls?.cert ?? "",
    };
    return new Azurite(await startServer(command, /listens on (\S+)\n/, environment));
  }

  /** Returns a client that bypasses Weir. */
  container(name: string, pipeline: object = {}): ContainerClient {
    const credential = new StorageSharedKeyCredential(account, accountKey);
    return new ContainerClient(`${this.options.endpoint}/${name}`, credential, pipeline);
  }

  close(): Promise<void> {
    return this.#server.close();
  }
}

function install(): void {
  mkdirSync(prefix, { recursive: true });
  const script = `[ ! -e installed.stamp ] || exit 0
    echo "Installing from npm: azurite@${version} …"
    npm install --prefix . --ignore-scripts --no-audit --no-fund --loglevel=error azurite@${version}
    touch installed.stamp`;
  const env = { NODE_EXTRA_CA_CERTS: process.env["WEIR_TEST_EXTRA_CA_CERTS"], ...process.env };
  execFileSync("flock", [".", "sh", "-ec", script], { cwd: prefix, env, stdio: ["ignore", 2, 2] });
}
