/** Tests single sign-on with three masters, a gateway, oidc-provider and Chromium. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import * as fs from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { promisify } from "node:util";
import { GetObjectCommand, ListBucketsCommand, PutObjectCommand } from "@aws-sdk/client-s3";
import type { Browser } from "playwright-core";
import type { Whoami } from "../../../src/api/schemas/whoami.ts";
import { WeirClient } from "../../../src/client/client.ts";
import { connect } from "../../../src/client/sdk.ts";
import { recheckMs } from "../../../src/gateway/s3/auth/access-keys.ts";
import { sleep } from "../../../src/lib/clock.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { publicApi } from "../../../src/rpc/protocol/master/logins.ts";
import { RpcClient } from "../../../src/rpc/tcp/client.ts";
import { weir, weirJson } from "../../integration/support/weir-command.ts";
import { launchBrowser } from "../../support/browser.ts";
import { eventually } from "../../support/eventually.ts";
import { freePorts } from "../../support/free-ports.ts";
import { startGateway, type TestGateway } from "../../support/gateway.ts";
import { type ControlledProcess, LocalCluster, programOf } from "../../support/local-cluster.ts";
import { commandBlock } from "../../support/page-commands.ts";
import { assertS3Error, s3ClientOf } from "../../support/s3-api.ts";
import { GuideShell } from "../guide-shell.ts";
import { authenticate, clientSecret, startProvider } from "./provider.ts";

const run = promisify(execFile);
const renewIntervalMs = 2000;
const tokenLifetimeMs = 20_000;
const within = { deadlineMs: 30_000 };

describe("Single sign-on [needs: browser]", function () {
  this.timeout(240_000);
  const stateHome = process.env["XDG_STATE_HOME"];
  let cluster: LocalCluster;
  let gateway: TestGateway;
  let provider: Awaited<ReturnType<typeof startProvider>>;
  let browser: Browser;
  let admin: WeirClient;
  /** The public configuration, without any credential. */
  let configFile: string;

  async function newPage(url: string) {
    const page = await browser.newPage();
    page.setDefaultTimeout(60_000);
    await page.goto(url);
    return page;
  }

  async function closePages() {
    for (const context of browser.contexts()) await context.close();
  }

  async function whoami(token: string) {
    return (await (await gateway.fetch("/api/v1/whoami", { token })).json()) as Whoami;
  }

  async function statusOf(token: string, path = "/public") {
    const response = await gateway.fetch(`/api/v1/files/content?path=${path}`, { token });
    await response.arrayBuffer();
    return response.status;
  }

  function untilStatus(status: number, token: string, path?: string) {
    const probe = async () => (await statusOf(token, path)) === status;
    return eventually(`the status ${status}`, probe, 90_000, 500);
  }

  before(async () => {
    const directory = await fs.mkdtemp(join(tmpdir(), "weir-oidc-"));
    process.env["XDG_STATE_HOME"] = join(directory, "state");
    const [port, ...ports] = await freePorts(7);
    const oidc = {
      issuer: `http://localhost:${port}`,
      rules: [
        { claim: "groups", value: "staff", role: "user" },
        { claim: "groups", value: "ml", groups: [2000] },
        { claim: "groups", value: "ops", groups: [2001] },
        { claim: "groups", value: "platform", role: "admin" },
      ],
      localUsers: { "id-linked": "carl" },
      renewIntervalMs,
      tokenLifetimeMs,
    };
    cluster = await LocalCluster.start({
      directory,
      ports,
      workers: 1,
      startTimeoutMs: 120_000,
      overrides: { security: { oidc } },
      environmentOf: (name) =>
        name.startsWith("master") ? { WEIR_SECURITY_OIDC_CLIENT_SECRET: clientSecret } : {},
    });
    gateway = await startGateway(cluster);
    provider = await startProvider(port!, `${gateway.url}/`);
    browser = await launchBrowser();
    admin = await WeirClient.connect({ config: cluster.config, logger, name: "test" });
    await admin.mkdir("/home", { mode: 0o777 });
    await admin.writeFile("/public", Buffer.from("text"), { mode: 0o644 });
    await admin.users.add({ name: "carl", role: "read-only", uid: 1500, gid: 1500, groups: [] });
    await weirJson(cluster.configPath, "cert", "issue", "client", "--out", `${directory}/client`);
    configFile = join(directory, "client/weir.yaml");
  });

  afterEach(async () => {
    provider.failing = undefined;
    await closePages();
  });

  after(async () => {
    if (stateHome === undefined) delete process.env["XDG_STATE_HOME"];
    else process.env["XDG_STATE_HOME"] = stateHome;
    await browser?.close();
    provider?.close();
    await gateway?.stop();
    await admin?.close();
    await cluster.close();
    await fs.rm(cluster.directory, { recursive: true, force: true });
  });

  describe("in the dashboard", () => {
    async function begin() {
      const page = await newPage(`${gateway.url}/#/files?path=/home`);
      await page.getByRole("button", { name: "single sign-on" }).click();
      return page;
    }

    async function signIn(subject: string, claims: object) {
      await closePages();
      provider.accounts.set(subject, claims);
      const page = await begin();
      await authenticate(page, subject);
      await page.getByRole("button", { name: "Sign out" }).waitFor();
      const token = await page.evaluate<string>("sessionStorage.getItem('weir.token')");
      return { page, token, ...(await whoami(token)) };
    }

    it("returns to the same screen as the mapped user, and revokes on sign-out", async () => {
      const claims = { preferred_username: "dora", groups: ["staff", "ml"] };
      const { page, token, name, role, groups } = await signIn("id-dora", claims);
      assert.deepEqual([name, role, groups], ["sso.dora", "user", [2000]]);
      assert.equal(page.url(), `${gateway.url}/#/files?path=/home`);
      const ended = page.waitForResponse(/sign-on\/end/);
      await page.getByRole("button", { name: "Sign out" }).click();
      await ended;
      assert.equal(await statusOf(token), 401);
    });

    it("identifies users by subject, whatever names they choose", async () => {
      const claims = { preferred_username: "carl", groups: ["staff"] };
      const first = await signIn("id-first", claims);
      const second = await signIn("id-second", claims);
      assert.deepEqual([first.name, second.name], ["sso.carl", `sso.carl-${second.uid}`]);
      assert.equal(new Set([first.uid, second.uid, 1500]).size, 3);
      const renamed = await signIn("id-first", { ...claims, preferred_username: "other" });
      assert.deepEqual([renamed.name, renamed.uid], [first.name, first.uid]);
      const linked = await signIn("id-linked", { groups: ["platform"] });
      assert.deepEqual([linked.name, linked.role, linked.uid], ["carl", "read-only", 1500]);
    });

    it("tells a user without a role why", async () => {
      provider.accounts.set("id-guest", { preferred_username: "root", groups: ["admin"] });
      const page = await begin();
      await authenticate(page, "id-guest");
      await page.getByText('"id-guest": no rule grants a role').waitFor();
    });

    it("refuses a wrong state, nonce or verifier, and a used code", async () => {
      provider.accounts.set("id-eve", { groups: ["staff"] });
      const post = (step: string, json: object) =>
        gateway.fetch(`/api/v1/sign-on/${step}`, { method: "POST", token: "", json });
      const page = await newPage("about:blank");
      for (const wrong of ["state", "nonce", "codeVerifier", undefined]) {
        const begun = await post("begin", { redirectUri: `${gateway.url}/` });
        const { url, checks } = (await begun.json()) as { url: string; checks: object };
        const returned = page.waitForRequest(/\/\?code=/);
        await page.goto(url);
        if (wrong === "state") await authenticate(page, "id-eve");
        // This tab has not begun the login, so it must ignore the code.
        await page.getByRole("button", { name: "single sign-on" }).waitFor();
        const changed = { ...checks, ...(wrong && { [wrong]: "x".repeat(43) }) };
        const body = { url: (await returned).url(), checks: changed };
        assert.equal((await post("finish", body)).ok, wrong === undefined, wrong);
        if (wrong === undefined) assert.equal((await post("finish", body)).status, 401);
      }
    });
  });

  it("opens no other method to a client without a credential", async () => {
    const credentials = cluster.credentials()!.anonymous();
    const client = RpcClient.at(admin.masters.leader.address, { credentials, logger });
    await client.call(publicApi.loginOptions, {}, within);
    await assert.rejects(client.call(masterApi.whoami, {}, within), { code: "Unauthenticated" });
    client.close();
  });

  describe("with weir login", () => {
    const ann = { preferred_username: "ann", groups: ["staff", "ml"] };
    let token: string;

    /** Opens the link that `weir login` prints, and signs in there. */
    async function confirm(subject: string, output: () => Promise<string>) {
      const link = async () => /Open (\S+)\n/.exec(await output())?.[1];
      const page = await newPage(await eventually("a link", link, 60_000));
      await page.getByRole("button", { name: "Continue" }).click();
      await authenticate(page, subject);
    }

    async function login(subject = "id-ann", claims = ann) {
      provider.accounts.set(subject, claims);
      const cli = run(process.execPath, [...programOf("cli"), "login", "--json", "-c", configFile]);
      cli.catch(() => undefined);
      try {
        let output = "";
        cli.child.stderr!.on("data", (data: string) => (output += data));
        await confirm(subject, async () => output);
        const { tokenFile } = JSON.parse((await cli).stdout) as { tokenFile: string };
        assert.equal((await fs.stat(tokenFile)).mode & 0o777, 0o600);
        token = await fs.readFile(tokenFile, "utf8");
      } finally {
        cli.child.kill();
      }
    }

    before(() => login());

    it("signs in and out as the guide says", async () => {
      provider.accounts.set("id-fay", { ...ann, preferred_username: "fay" });
      const own = { directory: cluster.directory, configPath: configFile };
      const shell = new GuideShell("", own, { XDG_STATE_HOME: join(cluster.directory, "reader") });
      const prompt = join(shell.directory, "prompt");
      await fs.writeFile(prompt, "");
      const script = commandBlock("guides/single-sign-on.md", "Signing in");
      const [output] = await Promise.all([
        shell.run(`exec 2>prompt\n${script}`),
        confirm("id-fay", () => fs.readFile(prompt, "utf8")),
      ]);
      assert.match(output, /^sso.fay: role user/m);
      await assert.rejects(shell.run("weir whoami"), /run weir login/);
    });

    it("gives the CLI and the SDK a credential, for this cluster only", async () => {
      assert.match((await weir(configFile, "whoami")).stdout, /^sso.ann: role user/);
      const sdk = await connect({ configFile });
      await sdk.writeFile("/home/sdk", "text").finally(() => sdk.close());
      assert.equal((await admin.stat("/home/sdk")).uid, (await whoami(token)).uid);
      const other = join(cluster.directory, "other");
      await weirJson(cluster.configPath, "cert", "issue", "client", "--out", other);
      assert.match((await weir(`${other}/weir.yaml`, "whoami")).stderr, /run weir login/);
    });

    it("gives Python a credential [needs: venv]", async () => {
      const script = "import weir; print(weir.Client().request('GET', 'whoami')['name'])";
      const env = { ...process.env, WEIR_CONFIG: configFile };
      const { stdout } = await run("sh", ["scripts/python.sh", "python", "-c", script], { env });
      assert.equal(stdout, "sso.ann\n");
      const other = `${configFile}.other`;
      const settings = await fs.readFile(configFile, "utf8");
      await fs.writeFile(other, settings.replace(gateway.url, "https://other.invalid"));
      const probe = "from weir.discovery import *; print(discover(Path(), os.environ).token)";
      const found = await run("sh", ["scripts/python.sh", "python", "-c", probe], {
        env: { ...env, WEIR_CONFIG: other },
      });
      assert.equal(found.stdout, "None\n");
    });

    it("gives a token and an earlier S3 key the new groups, and no others", async () => {
      const key = await admin.users.createS3Key("sso.ann");
      const s3 = s3ClientOf(gateway, key);
      for (const [bucket, gid] of Object.entries({ "team-ml": 2000, "team-ops": 2001 })) {
        await admin.mkdir(`/${bucket}`);
        await admin.setAttributes(`/${bucket}`, { gid, mode: 0o770 });
        await admin.writeFile(`/${bucket}/file`, Buffer.from("text"), { mode: 0o644 });
      }
      const get = (Bucket: string) => s3.send(new GetObjectCommand({ Bucket, Key: "file" }));
      const put = (Bucket: string) =>
        s3.send(new PutObjectCommand({ Bucket, Key: "new", Body: "x" }));
      for (const [own, other] of [
        ["ml", "ops"],
        ["ops", "ml"],
        ["ml", "ops"],
      ]) {
        provider.accounts.set("id-ann", { ...ann, groups: ["staff", own] });
        await untilStatus(200, token, `/team-${own}/file`);
        assert.equal(await statusOf(token, `/team-${other}/file`), 403);
        await assertS3Error(get(`team-${other}`), 403, "AccessDenied");
        await assertS3Error(put(`team-${other}`), 403, "AccessDenied");
        await put(`team-${own}`);
        assert.equal(await (await get(`team-${own}`)).Body!.transformToString(), "text");
        const { Buckets } = await s3.send(new ListBucketsCommand({ Prefix: "team-" }));
        assert.deepEqual(
          Buckets?.map(({ Name }) => Name),
          [`team-${own}`],
        );
      }
      s3.destroy();
      await admin.users.revokeToken(key.accessKeyId);
    });

    it("lets an ordinary user create no credential that could outlive the login", async () => {
      const config = { ...cluster.config, security: { ...cluster.config.security, token } };
      const own = await WeirClient.connect({ config, logger, name: "ann" });
      try {
        const twin = { name: "twin", role: "user", uid: 1600, gid: 1600, groups: [] } as const;
        await assert.rejects(own.users.createToken("sso.ann"), { code: "NotPermitted" });
        await assert.rejects(own.users.createS3Key("sso.ann"), { code: "NotPermitted" });
        await assert.rejects(own.users.add(twin), { code: "NotPermitted" });
      } finally {
        await own.close();
      }
    });

    it("reports deferred changes that a lost group refuses [needs: fuse] [needs: root]", async () => {
      await admin.mkdir("/shared");
      await admin.setAttributes("/shared", { gid: 2000, mode: 0o775 });
      const point = join(cluster.directory, "deferring");
      const args = ["--config", configFile, "--mount", point, "-o", "defer_commits"];
      const mount = cluster.process("deferring", "fuse", args);
      mount.start();
      try {
        await mount.ready(60_000);
        await fs.writeFile(`${point}/home/original`, "text");
        // Keep the queue filled, so that the change of groups meets acknowledged files.
        const acknowledged: string[] = [];
        for (let i = 0; !(await mount.log()).includes("a deferred change failed"); i++) {
          assert.ok(i < 2000, "no deferred change was refused");
          if (i === 50) provider.accounts.set("id-ann", { ...ann, groups: ["staff"] });
          await fs.writeFile(`${point}/shared/${i}`, "text").then(
            () => acknowledged.push(`/shared/${i}`),
            (error: unknown) => assert.match(String(error), /EACCES/),
          );
          await sleep(10);
        }
        await assert.rejects(fs.unlink(`${point}/home/original`), { code: "EIO" });
        await assert.rejects(run("sync", [`${point}/shared`]), /error syncing.*Permission denied/);
        await assert.rejects(admin.stat(acknowledged.at(-1)!), { code: "NotFound" });
        await fs.unlink(`${point}/home/original`);
      } finally {
        provider.accounts.set("id-ann", ann);
        await mount.stop();
      }
    });

    it("keeps the provider's tokens out of the cluster's files", async () => {
      assert.ok(provider.refreshTokens.length > 0);
      const patterns = [...provider.refreshTokens, clientSecret].flatMap((each) => ["-e", each]);
      await assert.rejects(run("grep", ["-rqF", ...patterns, cluster.directory]));
    });

    describe("a mount [needs: fuse] [needs: root]", () => {
      let mount: ControlledProcess;
      const mounted = (name: string) => join(cluster.directory, "mnt/home", name);

      /** Closes a file while the token is refused, and checks its content after `restore`. */
      async function closeDuring(name: string, lapse: () => void, restore: () => unknown) {
        const script = 'exec 3>"$0"; echo one >&3; read line; echo two >&3; sync "$0"';
        const writer = run("sh", ["-ec", script, mounted(name)]);
        try {
          await eventually("a write", async () => (await admin.stat(`/home/${name}`)).size > 0);
          lapse();
          await untilStatus(401, token);
        } finally {
          writer.child.stdin!.end("\n");
        }
        assert.equal(await Promise.race([writer, sleep(3000)]), undefined);
        await restore();
        await writer;
        assert.equal(await text(admin.readFile(`/home/${name}`)), "one\ntwo\n");
        await untilStatus(200, token);
      }

      before(async () => {
        const args = ["--config", configFile, "--mount", join(cluster.directory, "mnt")];
        mount = cluster.process("fuse", "fuse", args);
        mount.start();
        await mount.ready(60_000);
      });
      after(() => mount.stop());

      it("outlives the token's lifetime, with one record", async () => {
        await sleep(tokenLifetimeMs);
        // The token can now be valid only if it was renewed while the mount was idle.
        provider.failing = "/";
        await fs.writeFile(mounted("renewed"), "text");
        const user = (await admin.users.list()).find(({ name }) => name === "sso.ann")!;
        assert.equal((await admin.stat("/home/renewed")).uid, user.uid);
        assert.equal(user.tokens.length, 1);
      });

      it("waits out a provider that rotates refresh tokens but sends no claims", () =>
        closeDuring(
          "outage",
          () => (provider.failing = "/me"),
          () => (provider.failing = undefined),
        ));

      it("waits for its own user's next login after a removal at the provider", () =>
        closeDuring(
          "removed",
          () => provider.accounts.delete("id-ann"),
          async () => {
            await login("id-bob", { ...ann, preferred_username: "bob" });
            await login();
          },
        ));
    });

    describe("at the end", () => {
      it("revokes the token on logout, even if a master is frozen", async () => {
        const [frozen] = cluster.masters.filter(
          (_, i) => admin.masters.each[i] !== admin.masters.leader,
        );
        frozen!.pause();
        const { stdout } = await weir(configFile, "logout").finally(() => frozen!.resume());
        assert.equal(stdout, "Signed out\n");
        assert.equal(await statusOf(token), 401);
        assert.match((await weir(configFile, "whoami")).stderr, /run weir login/);
      });

      for (const [subject, name] of [
        ["id-dora", "sso.dora"],
        ["id-linked", "carl"],
      ] as const) {
        it(`ends the S3 key and tokens of ${name} with the access at the provider`, async () => {
          const claims = { ...ann, preferred_username: "dora" };
          // Two logins, of which neither is used again.
          for (let i = 0; i < 2; i++) await login(subject, claims);
          const s3 = s3ClientOf(gateway, await admin.users.createS3Key(name));
          const spare = (await admin.users.createToken(name)).token;
          const list = () => s3.send(new ListBucketsCommand());
          await sleep(tokenLifetimeMs);
          await list();
          provider.accounts.delete(subject);
          // The masters and the gateway trust their last answers for this long.
          await sleep(renewIntervalMs + recheckMs);
          await assertS3Error(list(), 403, "InvalidAccessKeyId");
          assert.equal(await statusOf(spare), 401);
          await login(subject, claims);
          await list();
          s3.destroy();
        });
      }

      it("revokes all tokens of a demoted admin", async () => {
        await login("id-boss", { preferred_username: "boss", groups: ["platform"] });
        assert.match((await weir(configFile, "user", "ls")).stdout, /sso.boss +admin/);
        const spare = (await weir(configFile, "token", "create", "sso.boss")).stdout.trim();
        assert.equal(await statusOf(spare), 200);
        provider.accounts.set("id-boss", { groups: ["staff"] });
        await eventually("a revocation", async () =>
          /revoked/.test((await weir(configFile, "user", "ls")).stderr),
        );
        assert.equal(await statusOf(spare), 401);
      });
    });
  });
});
