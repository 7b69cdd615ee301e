<?xml version="1.0" encoding="UTF-8"?>
<!-- The class path of a standalone Pulsar broker with its bookie. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>pelton</groupId>
  <artifactId>peers-pulsar</artifactId>
  <version>0</version>
  <packaging>pom</packaging>
  <!-- Without these, Maven picks older parts of both libraries through BookKeeper. -->
  <dependencyManagement>
    <dependencies>
      <dependency>
        <groupId>com.fasterxml.jackson</groupId>
        <artifactId>jackson-bom</artifactId>
        <version>2.21.7</version>
        <type>pom</type>
        <scope>import</scope>
      </dependency>
      <dependency>
        <groupId>io.netty</groupId>
        <artifactId>netty-bom</artifactId>
        <version>4.2.19.Final</version>
        <type>pom</type>
        <scope>import</scope>
      </dependency>
    </dependencies>
  </dependencyManagement>
  <dependencies>
    <dependency>
      <groupId>org.apache.pulsar</groupId>
      <artifactId>pulsar-broker</artifactId>
      <version>5.0.1</version>
      <exclusions>
        <!-- Needed only by functions and stream storage, which are off. -->
        <exclusion>
          <groupId>org.apache.distributedlog</groupId>
          <artifactId>*</artifactId>
        </exclusion>
      </exclusions>
    </dependency>
  </dependencies>
</project>
