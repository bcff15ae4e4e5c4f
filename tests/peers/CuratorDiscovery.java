import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.retry.RetryOneTime;
import org.apache.curator.x.discovery.ServiceDiscovery;
import org.apache.curator.x.discovery.ServiceDiscoveryBuilder;
import org.apache.curator.x.discovery.ServiceInstance;
import org.apache.curator.x.discovery.UriSpec;

/** A Java program with Curator's service discovery: registers "java", and lists each service named on stdin. */
void main(String[] arguments) throws Exception {
    try (CuratorFramework client = CuratorFrameworkFactory.newClient(arguments[0], new RetryOneTime(1))) {
        client.start();
        ServiceInstance<Object> mine = ServiceInstance.builder().name("shop").id("java").address("10.0.0.2").port(81)
                .payload("from Java").uriSpec(new UriSpec("{scheme}://{address}:{port}")).build();
        ServiceDiscovery<Object> discovery = ServiceDiscoveryBuilder.builder(Object.class).client(client)
                .basePath(arguments[1]).thisInstance(mine).build();
        discovery.start();
        IO.println("registered");
        for (String service; (service = IO.readln()) != null;) {
            Collection<ServiceInstance<Object>> found = discovery.queryForInstances(service);
            StringBuilder line = new StringBuilder();
            found.stream().filter(instance -> !instance.getId().equals("java")).forEach(instance -> line.append(
                    instance.getId() + " " + instance.buildUriSpec() + " " + instance.getPayload() + ";"));
            IO.println(line);
        }
        discovery.close();
    }
}
