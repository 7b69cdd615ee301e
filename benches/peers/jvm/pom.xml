<?xml version="1.0" encoding="UTF-8"?>
<!-- The class path of Aeron and Chronicle Queue. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>pelton</groupId>
  <artifactId>peers-jvm</artifactId>
  <version>0</version>
  <packaging>pom</packaging>
  <properties>
    <aeron.version>1.49.3</aeron.version>
    <!-- 5.23 is the last line whose open-source edition has the pretoucher. -->
    <chronicle.version>5.23.37</chronicle.version>
  </properties>
  <dependencyManagement>
    <dependencies>
      <!-- chronicle-threads asks for an early build of this, whose POM needs an unpublished snapshot. -->
      <dependency><groupId>net.openhft</groupId><artifactId>affinity</artifactId><version>3.23.2</version></dependency>
    </dependencies>
  </dependencyManagement>
  <dependencies>
    <dependency><groupId>io.aeron</groupId><artifactId>aeron-all</artifactId><version>${aeron.version}</version></dependency>
    <dependency>
      <groupId>net.openhft</groupId><artifactId>chronicle-queue</artifactId><version>${chronicle.version}</version>
      <exclusions>
        <!-- It reports usage over the network. -->
        <exclusion><groupId>net.openhft</groupId><artifactId>chronicle-analytics</artifactId></exclusion>
      </exclusions>
    </dependency>
    <dependency><groupId>org.slf4j</groupId><artifactId>slf4j-api</artifactId><version>2.0.20</version></dependency>
    <dependency><groupId>org.slf4j</groupId><artifactId>slf4j-simple</artifactId><version>2.0.20</version></dependency>
  </dependencies>
</project>
