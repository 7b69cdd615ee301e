<!-- Only lists the dependencies. tests/clients/java_admin.sh compiles and runs the application. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>org.springframework.boot</groupId>
    <artifactId>spring-boot-starter-parent</artifactId>
    <version>4.2.0</version>
    <relativePath/>
  </parent>
  <groupId>pelton</groupId>
  <artifactId>spring-tests</artifactId>
  <version>0</version>
  <properties>
    <pulsar.version>4.1.3</pulsar.version>
  </properties>
  <dependencies>
    <dependency>
      <groupId>org.springframework.boot</groupId>
      <artifactId>spring-boot-starter-pulsar</artifactId>
    </dependency>
  </dependencies>
</project>
