// Takes a lock with Curator, and prints the ACL of a znode that only its creator may use.

import java.util.concurrent.TimeUnit;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.RetryOneTime;
import org.apache.zookeeper.ZooDefs;

public class Curator {
    public static void main(String[] arguments) throws Exception {
        try (var client = CuratorFrameworkFactory.newClient(arguments[0], new RetryOneTime(100))) {
            client.start();
            client.blockUntilConnected();
            var first = new InterProcessMutex(client, "/lock");
            var second = new InterProcessMutex(client, "/lock");
            first.acquire();
            assert !second.acquire(100, TimeUnit.MILLISECONDS);
            first.release();
            second.acquire();
            client.create().withACL(ZooDefs.Ids.CREATOR_ALL_ACL).forPath("/own");
            for (var entry : client.getACL().forPath("/own")) {
                System.out.println(entry.getId().getScheme() + ":" + entry.getId().getId());
            }
        }
        System.exit(0);
    }
}
