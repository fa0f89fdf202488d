<?xml version="1.0" encoding="UTF-8"?>
<configuration>
  <property>
    <name>fs.AbstractFileSystem.weir.impl</name>
    <value>io.weir.hadoop.WeirFs</value>
  </property>
</configuration>
