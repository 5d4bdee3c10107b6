//! The HDFS and WebHDFS gateways.
