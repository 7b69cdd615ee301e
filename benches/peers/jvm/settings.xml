<?xml version="1.0" encoding="UTF-8"?>
<!-- Chronicle's POMs name repositories of their own. Maven may ask none but Central. -->
<settings>
  <mirrors>
    <mirror>
      <id>none</id>
      <mirrorOf>*,!central</mirrorOf>
      <url>file:///dev/null</url>
      <blocked>true</blocked>
    </mirror>
  </mirrors>
</settings>
