/**
 * A killable process that mounts an in-memory file system at argv[2] and prints READY. argv[3] is
 * an optional directory for local files. Lookups of names starting with `stuck` hang. SIGUSR2 makes
 * it exit with status 3, and SIGHUP makes it throw.
 */
import { loadConfig } from "../../../src/lib/config/config.ts";
import { rootInodeId } from "../../../src/lib/ids.ts";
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
  await fileSystem.setAttributes(rootInodeId, { uid: process.getuid!(), gid: process.getgid!() });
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
