/**
 * An administrator gives a user one file. Real clients use it over TLS from other hosts, which can
 * see none of the cluster's files.
 */
import assert from "node:assert/strict";
import { join, resolve } from "node:path";
import { codeBlocks, followSection } from "../../support/page-commands.ts";
import { Hosts } from "../../support/servers/hosts.ts";
import { runScript } from "../guide-shell.ts";
import { installR } from "../r/install.ts";
import { fetchHadoopAws, sparkEnvironment } from "../spark/standalone.ts";

const tags = "[needs: netns] [needs: fuse] [needs: venv] [needs: maven] [needs: programs]";
const node = `${process.execPath} --import ${resolve("node_modules/tsx/dist/loader.mjs")} --input-type=module`;
const hadoopFs = "SPARK_DIST_CLASSPATH=$WEIR_JAR spark-class org.apache.hadoop.fs.FsShell";

describe(`A user's configuration file on another host ${tags}`, function () {
  this.timeout(900_000);
  let hosts: Hosts;
  let environment: Record<string, string>;
  const admin = (script: string) =>
    hosts.run("server", `cd; export WEIR_CONFIG=~/weir/weir.yaml\n${script}`);
  const user = (script: string) => hosts.run("laptop", `cd\n${script}`, { environment });
  const send = async (path: string) =>
    user(`cat >weir.yaml <<'END'\n${await admin(`cat ${path}`)}END`);

  before(async () => {
    hosts = new Hosts(["server", "laptop", "executor"]);
    const spark = await sparkEnvironment(join(hosts.directory, "spark"));
    environment = {
      JAVA_TOOL_OPTIONS: spark["JAVA_TOOL_OPTIONS"]!,
      SPARK_CONF_DIR: spark["SPARK_CONF_DIR"]!,
      // The hosts have no route to Maven Central.
      SPARK_DIST_CLASSPATH: fetchHadoopAws().join(":"),
      PATH: `${spark["PATH"]!}:${installR()}/bin`,
      WEIR_JAR: runScript("hadoop-jar.sh"),
      R_LIBS: "/run/tmp",
      TZ: "UTC",
    };
    hosts.write("spark/core-site.xml", "<configuration/>");
    await hosts.start();
    await user(`R CMD INSTALL ${resolve("clients/r")}`);
    await admin("weir cluster create --root root --roles worker,gateway --dir weir");
    const [issue, install] = codeBlocks("operations/users.md", "Add a user", "sh");
    assert.doesNotMatch(await admin(`exec 2>&1\n${issue!}`), /Warning/);
    await send("bob/weir.yaml");
    assert.match(await user(`${install!}rm weir.yaml`), /^bob: role user/);
  });

  after(() => hosts.close());

  it("serves the CLI and the SDK", async () => {
    const program = `
      import { connect } from "${resolve("src/client/sdk.ts")}";
      const weir = await connect();
      await weir.writeFile("/bob/sdk", "from the SDK");
      await weir.close();`;
    assert.equal(await user(`${node} -e '${program}'; weir fs cat /bob/sdk`), "from the SDK");
  });

  it("serves a mount, which picks up a renewed file", async () => {
    const issue = "weir cert issue client --name bob --out bob --json | jq -r .tokenId";
    const old = await admin(issue);
    await send("bob/weir.yaml");
    await user("mv weir.yaml moved; WEIR_CONFIG=moved weir fuse mount mnt; echo one >mnt/bob/log");
    await admin(issue);
    await send("bob/weir.yaml");
    await user("mv weir.yaml moved");
    await admin(`weir token revoke ${old}`);
    await user("echo two >>mnt/bob/log; weir fuse unmount mnt");
    assert.equal(await admin("weir fs cat /bob/log"), "one\ntwo\n");
  });

  it("serves Python", async () => {
    const program = `
import pandas as pd, weir
pd.DataFrame({"n": range(9)}).to_parquet("weir://bob/a.parquet")
print(pd.read_parquet("weir://bob/a.parquet").n.sum(), weir.Client().endpoint)`;
    assert.equal(await user(`python -c '${program}'`), "36 https://10.9.0.1:19999\n");
  });

  it("serves R, for files and data sets, and past a gateway that is down", async () => {
    const program = `
      library(weir)
      weir_write(mtcars, "/bob/cars.csv", write.csv, row.names = FALSE)
      arrow::write_dataset(weir_read("/bob/cars.csv", read.csv), weir_arrow_path("/bob/cars"))
      cat(nrow(dplyr::collect(weir_dataset("/bob/cars"))))`;
    const output = await user(`
      echo '${program}' >cars.R; Rscript cars.R
      jq '.access.endpoints |= ["https://10.9.0.1:1"] + .' .config/weir/weir.yaml >two
      WEIR_CONFIG=two Rscript -e 'cat("", nrow(weir::weir_read("/bob/cars.csv", read.csv)))'`);
    assert.equal(output, "32 32");
  });

  it("serves Hadoop's file system from the default location", async () => {
    const output = await user(`
      seq 2 | ${hadoopFs} -put - weir:///bob/numbers
      weir fs cat /bob/numbers`);
    assert.equal(output, "1\n2\n");
  });

  it("lets every client find a saved login, but only for the same gateways", async () => {
    await admin("echo word | weir fs put - /bob/word; weir cert issue client --out public");
    await send("public/weir.yaml");
    const program = `
      import { loginFile } from "${resolve("src/security/login-file.ts")}";
      console.log(loginFile("weir", "weir.yaml"));`;
    const read = `
      export WEIR_CONFIG=~/weir.yaml
      python -c 'import weir; print(weir.WeirFileSystem().read_text("/bob/word"), end="")' || echo no
      Rscript -e 'writeLines(weir::weir_read("/bob/word", readLines))' || echo no
      ${hadoopFs} -cat weir:///bob/word || echo no`;
    const output = await user(`
      login=$(${node} -e '${program}')
      jq -r .access.token .config/weir/weir.yaml | install -D /dev/stdin "$login"
      printf https://10.9.0.1:19999 >"$login.gateway"; ${read}
      printf https://other:19999 >"$login.gateway"; ${read}`);
    assert.equal(output, "word\n".repeat(3) + "no\n".repeat(3));
  });

  it("serves the Spark guide's job, with an executor on a third host", async () => {
    const page = "guides/spark.md";
    await followSection(page, "Get access", admin);
    await send("spark/weir.yaml");
    const daemon = (host: string, words: string) =>
      hosts.run(
        host,
        `SPARK_WORKER_DIR=~/work spark-class org.apache.spark.deploy.${words} >~/log 2>&1 &`,
        { environment },
      );
    await daemon("laptop", "master.Master");
    await daemon("executor", "worker.Worker --cores 1 spark://laptop:7077");
    const submitter = (script: string) =>
      user(`export WEIR_CONFIG=~/weir.yaml MASTER=spark://laptop:7077\n${script}`);
    await followSection(page, "Configure Spark", submitter);
    await followSection(page, "Add s3a://", submitter);
    await user("sed -i /spark.jars.packages/d spark.conf");
    await followSection(page, "Run a job", submitter);
    assert.match(await hosts.run("executor", "ls ~/work"), /^app-/);
  });
});
