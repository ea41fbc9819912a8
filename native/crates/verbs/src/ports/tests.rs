use super::*;

const V1: &str = "IB/RoCE v1";
const V2: &str = "RoCE v2";
/// An address on a management network, which no RDMA port has.
const ELSEWHERE: &str = "192.0.2.1";

/// What the kernel shows of a machine.
struct Machine(tempfile::TempDir);

impl Machine {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("a folder"))
    }

    /// `a` in 10.8.0.0/24 and fd00::/64, `b` in 10.9.0.0/24.
    fn with_roce() -> Self {
        let machine = Self::new();
        let first = "::ffff:10.8.0.1";
        let gids = [
            ("fe80::1", V2),
            ("fd00::1", V2),
            (first, V1),
            (first, V2),
            ("::", ""),
        ];
        machine.port("a/ports/1", "Ethernet", &gids);
        machine.port(
            "b/ports/1",
            "Ethernet",
            &[("fe80::2", V2), ("::ffff:10.9.0.1", V2)],
        );
        machine
    }

    fn with_infiniband() -> Self {
        let machine = Self::new();
        machine.port("c/ports/1", "InfiniBand", &[("fe80::1", V1)]);
        machine.port("c/ports/2", "InfiniBand", &[("fe80::2", V1)]);
        machine
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.0.path().join(path);
        fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
        fs::write(path, format!("{text}\n")).expect("a file");
    }

    fn port(&self, port: &str, link: &str, gids: &[(&str, &str)]) {
        self.write(&format!("infiniband/{port}/state"), "4: ACTIVE");
        self.write(&format!("infiniband/{port}/link_layer"), link);
        for (index, (gid, kind)) in gids.iter().enumerate() {
            self.write(&format!("infiniband/{port}/gids/{index}"), gid);
            self.write(&format!("infiniband/{port}/gid_attrs/types/{index}"), kind);
        }
    }

    /// What two connections in a row are given, or why they are not.
    fn choose(&self, choice: &str, local: &str, peer: Option<&str>) -> [String; 2] {
        let choice = choice.parse().expect("a choice");
        let local = local.parse().expect("an address");
        let peer = peer.map(|it| it.parse::<Ipv6Addr>().expect("a GID").octets());
        match Ports::under(self.0.path()).choose(&choice, local, peer.as_ref()) {
            Ok(ports) => [0, 1].map(|turn| text(ports[turn % ports.len()].clone())),
            Err(error) => [error.to_string(), error.to_string()],
        }
    }

    fn candidates(&self, choice: &str) -> Vec<String> {
        let ports = Ports::under(self.0.path()).candidates(&choice.parse().expect("a choice"));
        ports.into_iter().map(text).collect()
    }
}

fn text(port: Port) -> String {
    format!("{}:{}:{}", port.device, port.port, port.gid_index)
}

#[test]
fn the_route_chooses_where_it_leads_to_an_allowed_port() {
    let machine = Machine::with_roce();
    assert_eq!(machine.choose("", "10.8.0.1", None), ["a:1:3"; 2]);
    assert_eq!(machine.choose("", "fd00::1", None), ["a:1:1"; 2]);
    assert_eq!(machine.choose("a,b", "::ffff:10.9.0.1", None), ["b:1:1"; 2]);
    assert!(machine.choose("", ELSEWHERE, None)[0].contains("has the address 192.0.2.1"));
}

#[test]
fn named_ports_take_turns_with_an_address_that_can_be_routed() {
    let machine = Machine::with_roce();
    assert_eq!(machine.choose("b", "10.8.0.1", None), ["b:1:1"; 2]);
    assert_eq!(
        machine.choose("a:1, b", ELSEWHERE, None),
        ["a:1:3", "b:1:1"]
    );
    assert_eq!(machine.candidates(""), ["a:1:3", "b:1:1"]);
    machine.write("infiniband/a/ports/1/state", "1: DOWN");
    assert_eq!(machine.choose("a,b", "10.8.0.1", None), ["b:1:1"; 2]);
}

#[test]
fn a_named_gid_is_taken_whatever_its_kind_or_none_at_all() {
    let machine = Machine::with_roce();
    assert_eq!(machine.choose("a:1:2", "10.8.0.1", None), ["a:1:2"; 2]);
    assert_eq!(machine.choose("a:1:0", "10.8.0.1", None), ["a:1:0"; 2]);
    for absent in ["a:1:4", "a:1:200", "a:2", "z"] {
        assert!(machine.choose(absent, "10.8.0.1", None)[0].contains("no active RDMA port"));
    }
}

#[test]
fn the_side_that_answers_takes_the_port_in_the_others_subnet() {
    let machine = Machine::with_roce();
    for (peer, port) in [
        ("::ffff:10.8.0.7", "a:1:3"),
        ("::ffff:10.9.0.7", "b:1:1"),
        ("fd00::7", "a:1:1"),
    ] {
        assert_eq!(machine.choose("a,b", ELSEWHERE, Some(peer)), [port; 2]);
    }
}

#[test]
fn infiniband_is_found_by_the_interface_of_the_address() {
    let machine = Machine::with_infiniband();
    assert!(machine.candidates("").is_empty());
    machine.write("net/lo/device/infiniband/c/uevent", "");
    machine.write("net/lo/dev_port", "1");
    assert_eq!(machine.choose("", "127.0.0.1", None), ["c:2:0"; 2]);
    assert_eq!(machine.candidates(""), ["c:2:0"]);
}

#[test]
fn infiniband_without_ip_is_named() {
    let chosen = Machine::with_infiniband().choose("c", ELSEWHERE, Some("fe80::3"));
    assert_eq!(chosen, ["c:1:0", "c:2:0"]);
}

#[test]
fn a_machine_without_rdma_has_no_ports() {
    assert!(Machine::new().candidates("").is_empty());
}

#[test]
fn what_names_no_port_is_refused() {
    for text in [
        " ", "a,", ":1", "a:", "a:0", "a:x", "a::3", "a:1:256", "a:1:2:3", "a b", "^a", "a/1",
    ] {
        assert!(text.parse::<PortChoice>().is_err(), "{text:?}");
    }
}
