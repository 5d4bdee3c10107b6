# Scrapes the nodes of compose.yaml, which mounts deploy/monitoring/rules.yml beside this file.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - rules.yml

scrape_configs:
  - job_name: dfs-namenode
    static_configs:
      - targets: ["nn1:9890", "nn2:9890", "nn3:9890"]
        labels: {cluster: dfs}

  - job_name: dfs-datanode
    static_configs:
      - targets: ["dn1:9891", "dn2:9891", "dn3:9891", "dn4:9891"]
        labels: {cluster: dfs}
