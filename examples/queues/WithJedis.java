// Jedis: `work URL` pops jobs from a list, and `produce URL` pushes the numbers of its input.

import java.io.IOException;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.Scanner;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.apache.commons.pool2.impl.GenericObjectPoolConfig;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.JedisPool;
import redis.clients.jedis.JedisSentinelPool;
import redis.clients.jedis.Protocol;
import redis.clients.jedis.exceptions.JedisException;
import redis.clients.jedis.util.Pool;

class WithJedis {
  static final int RETRY_MILLISECONDS = 100;

  static Pool<Jedis> connect(String url) {
    if (!url.startsWith("sentinel:")) {
      return new JedisPool(url);
    }
    var parts = Stream.of(url.split(";")).map(URI::create).toList();
    var sentinels = parts.stream().map(URI::getAuthority).collect(Collectors.toSet());
    int database = Integer.parseInt(parts.get(0).getPath().substring(1));
    var defaults = new GenericObjectPoolConfig<Jedis>();
    return new JedisSentinelPool("mymaster", sentinels, defaults, Protocol.DEFAULT_TIMEOUT, null, database);
  }

  static void write(String event, String job) throws IOException {
    String line = event + " " + job + " " + System.getenv("PROGRAM") + "\n";
    Files.writeString(Path.of("record"), line, StandardOpenOption.APPEND);
  }

  public static void main(String[] arguments) throws IOException, InterruptedException {
    Pool<Jedis> pool = connect(arguments[1]);
    while (arguments[0].equals("work")) {
      try (Jedis client = pool.getResource()) {
        write("ran", client.blpop(0, "jobs").get(1));
      } catch (JedisException error) {
        System.err.println(error);
        Thread.sleep(RETRY_MILLISECONDS);
      }
    }
    var jobs = new Scanner(System.in);
    while (jobs.hasNextLine()) {
      String job = jobs.nextLine();
      try (Jedis client = pool.getResource()) {
        client.rpush("jobs", job);
        write("acknowledged", job);
      } catch (JedisException error) {
        System.err.println(error);
        write("error", job);
      }
    }
  }
}
