<!-- ElasticMQ, for the tests of the SQS and pull sinks. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>ankusa</groupId>
  <artifactId>queues</artifactId>
  <version>0</version>
  <dependencies>
    <dependency>
      <groupId>org.elasticmq</groupId>
      <artifactId>elasticmq-server_2.13</artifactId>
      <version>1.7.1</version>
    </dependency>
  </dependencies>
</project>
