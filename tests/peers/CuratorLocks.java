import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.recipes.locks.InterProcessSemaphoreV2;
import org.apache.curator.framework.recipes.locks.Lease;
import org.apache.curator.retry.RetryOneTime;

/** Increments a znode with a read and a write, a given number of times, under a Curator lock and a semaphore. */
void main(String[] arguments) throws Exception {
    try (CuratorFramework client = CuratorFrameworkFactory.newClient(arguments[0], new RetryOneTime(1))) {
        client.start();
        InterProcessMutex lock = new InterProcessMutex(client, "/lock");
        InterProcessSemaphoreV2 semaphore = new InterProcessSemaphoreV2(client, "/semaphore", 1);
        IO.println("ready");
        for (int left = Integer.parseInt(arguments[1]); left > 0; left--) {
            lock.acquire();
            countUp(client, "/lock-count");
            lock.release();
            Lease lease = semaphore.acquire();
            countUp(client, "/semaphore-count");
            semaphore.returnLease(lease);
        }
    }
}

void countUp(CuratorFramework client, String path) throws Exception {
    int count = Integer.parseInt(new String(client.getData().forPath(path)));
    Thread.sleep(1);
    client.setData().forPath(path, Integer.toString(count + 1).getBytes());
}
