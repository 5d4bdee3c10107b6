<?xml version="1.0" encoding="UTF-8"?>
<!-- Real HDFS in `cargo xtask bench hdfs`, which sets the `bench.` properties. All else has Hadoop's defaults. -->
<configuration>
  <property><name>dfs.namenode.name.dir</name><value>file://${bench.dir}/nn</value></property>
  <property><name>dfs.datanode.data.dir</name><value>file://${bench.dir}/${bench.node}</value></property>
  <property><name>dfs.datanode.synconclose</name><value>${bench.synced}</value></property>

  <property><name>dfs.namenode.rpc-address</name><value>${bench.rpc}</value></property>
  <property><name>dfs.namenode.http-address</name><value>${bench.http}</value></property>
  <property><name>dfs.datanode.hostname</name><value>localhost</value></property>
  <property><name>dfs.datanode.address</name><value>127.0.0.1:0</value></property>
  <property><name>dfs.datanode.ipc.address</name><value>127.0.0.1:0</value></property>
  <property><name>dfs.datanode.http.address</name><value>127.0.0.1:0</value></property>

  <!-- A datanode is dead after ten heartbeats and two rechecks: 11 s instead of 630 s. -->
  <property><name>dfs.heartbeat.interval</name><value>1s</value></property>
  <property><name>dfs.namenode.heartbeat.recheck-interval</name><value>500</value></property>
</configuration>
