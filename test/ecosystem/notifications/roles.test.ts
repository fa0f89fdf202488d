/** Unlike Ceph and MinIO, moto compares external ids, and has queues. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { join } from "node:path";
import { promisify } from "node:util";
import { openUfs } from "../../../src/ufs/open.ts";
import { openQueue } from "../../../src/ufs/s3/queue.ts";
import { type AnnouncingServer, startServer } from "../../support/servers/announcing-server.ts";
import { runScript } from "../guide-shell.ts";

describe("A role with an external id on moto [needs: venv]", function () {
  this.timeout(240_000);
  const uri = "s3://partner";
  let moto: AnnouncingServer;
  let options: Record<string, string>;

  before(async () => {
    const venv = runScript("venv.sh", "moto", join(import.meta.dirname, "requirements.txt"));
    const command = [`${venv}/bin/moto_server`, "-H", "127.0.0.1", "-p", "0"];
    moto = await startServer(command, /Running on (http:\S+)\s/);
    const endpoint = moto.address;
    const script = join(import.meta.dirname, "partner.py");
    const { stdout } = await promisify(execFile)(`${venv}/bin/python`, [script, endpoint]);
    options = { ...(JSON.parse(stdout) as typeof options), endpoint };
    // From now on, moto checks signatures and policies.
    await fetch(`${endpoint}/moto-api/reset-auth`, { method: "POST", body: "0" });
  });

  after(() => moto?.close());

  async function receive(given: Record<string, string>): Promise<string[]> {
    const queue = await openQueue(uri, given);
    const messages = await queue
      .receive(0, AbortSignal.timeout(60_000))
      .finally(() => queue.close());
    return messages.map(({ body }) => body);
  }

  it("is refused with a wrong external id", async () => {
    const refusal = { code: "PermissionDenied", message: /refused the role ".*role\/partner"/ };
    const given = { ...options, externalId: "of-another-team" };
    await assert.rejects(openUfs({ uri, readOnly: true, options: given, isTrial: true }), refusal);
    await assert.rejects(receive(given), refusal);
  });

  it("opens a queue that the source credentials may not read", async () => {
    const own = { ...options };
    delete own["roleArn"];
    await assert.rejects(receive(own));
    assert.deepEqual(await receive({ ...options, externalId: "team-7f3a" }), ["event"]);
  });
});
