// Runs a node of SolrCloud: Solr.java HOME PORT. Maven Central has Solr's libraries, but not its server's start.jar.

import java.util.Properties;
import org.apache.solr.embedded.JettyConfig;
import org.apache.solr.embedded.JettySolrRunner;

public class Solr {
    public static void main(String[] arguments) throws Exception {
        var config = JettyConfig.builder().setPort(Integer.parseInt(arguments[1])).setContext("/solr").build();
        new JettySolrRunner(arguments[0], new Properties(), config).start();
        Thread.currentThread().join();
    }
}
