import org.apache.hadoop.hdfs.HdfsConfiguration;
import org.apache.hadoop.hdfs.MiniDFSCluster;
import org.apache.log4j.BasicConfigurator;
import org.apache.log4j.Level;
import org.apache.log4j.Logger;

/** Runs a namenode and the given number of datanodes in the current directory. */
void main(String[] arguments) {
  BasicConfigurator.configure();
  Logger.getRootLogger().setLevel(Level.WARN);
  HdfsConfiguration configuration = new HdfsConfiguration();
  if (arguments[1].equals("small")) {
    // Small listings have several pages, and small files several blocks.
    configuration.setInt("dfs.ls.limit", 4);
    configuration.setInt("dfs.blocksize", 4 << 20);
  }
  // Otherwise closing a file often sleeps for 400 ms.
  configuration.setInt("dfs.client.block.write.locateFollowingBlock.initial.delay.ms", 10);
  configuration.setInt("dfs.client.block.write.locateFollowingBlock.retries", 12);
  try {
    MiniDFSCluster cluster =
        new MiniDFSCluster.Builder(configuration, new File("data").getAbsoluteFile())
            .numDataNodes(Integer.parseInt(arguments[0]))
            .build();
    cluster.waitActive();
    IO.println("WebHDFS: 127.0.0.1:" + cluster.getNameNode().getHttpAddress().getPort());
    Thread.currentThread().join();
  } catch (Throwable failure) {
    // The threads of a partly started cluster would keep the process alive.
    failure.printStackTrace();
    System.exit(1);
  }
}
