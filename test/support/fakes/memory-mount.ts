/**
 * A process that mounts a file system in its heap at argv[2], with local files in argv[3] if that is given, for tests that kill it. Prints READY. Names that begin with
 * `stuck` are looked up for ever; at SIGUSR2 it exits with status 3, at SIGHUP it throws.
 */
import { loadConfig } from "../../../src/lib/config/config.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { startFuse } from "../../../src/fuse/server.ts";
import { MemoryFileSystem } from "./memory-file-system.ts";

class StickyFileSystem extends MemoryFileSystem {
  override lookup(...[parent, name]: Parameters<MemoryFileSystem["lookup"]>) {
    return name.startsWith("stuck")
      ? new Promise<never>(() => undefined)
      : super.lookup(parent, name);
  }
}

try {
  const config = loadConfig({
    environment: process.env,
    flags: { "fuse.mountPoint": process.argv[2] },
  });
  const fileSystem = new StickyFileSystem();
  fileSystem.localDirectory = process.argv[3];
  const mount = await startFuse(config, fileSystem, silentLogger);
  const end = () => void mount.stop().then(() => process.exit(0));
  process.on("SIGTERM", end);
  void mount.gone.then(end);
  process.on("SIGUSR2", () => process.exit(3));
  process.on("SIGHUP", () => {
    throw new Error("nobody catches this");
  });
  process.stdout.write("READY {}\n");
  setInterval(() => undefined, 1000);
} catch (error) {
  process.stderr.write(`${(error as Error).message}\n`);
  process.exit(1);
}
