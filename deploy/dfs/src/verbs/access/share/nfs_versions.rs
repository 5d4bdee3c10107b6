//! Keeps clients from using NFS 4.2. From Linux 6.6 on they read with its `READ_PLUS`, which NFS-Ganesha before 6.2 answers
//! with wrong bytes.

const SETTING: &str = "Minor_Versions = 0, 1;";

/// The configuration with which NFS-Ganesha runs. The administrator's own choice of versions stays.
pub fn restricted(config: &str) -> String {
    let mut text = String::new();
    let (mut is_in_header, mut is_set) = (false, false);
    for line in config.lines() {
        let code = line.split('#').next().unwrap_or_default();
        let lower = code.trim_start().to_ascii_lowercase();
        if lower.contains("minor_versions") {
            return config.to_owned();
        }
        is_in_header |= lower.starts_with("nfsv4");
        if is_in_header && !is_set && code.contains('{') {
            // On the same line, so that NFS-Ganesha's errors name the lines of the administrator's file.
            text += &line.replacen('{', &format!("{{ {SETTING}"), 1);
            is_set = true;
        } else {
            text += line;
        }
        text.push('\n');
    }
    if is_set { text } else { format!("{text}NFSv4 {{ {SETTING} }}\n") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_4_2_is_off_unless_the_configuration_names_the_versions() {
        let commented = "A {\n}\nnfsv4 # {\n{\n# Minor_Versions = 2;\n}\nB {}\n";
        assert_eq!(restricted(commented), commented.replace("\n{\n", "\n{ Minor_Versions = 0, 1;\n"));
        assert_eq!(restricted("A {}"), "A {}\nNFSv4 { Minor_Versions = 0, 1; }\n");
        let chosen = "NFSv4 {\n  minor_versions = 1, 2;\n}\n";
        assert_eq!(restricted(chosen), chosen);
    }
}
