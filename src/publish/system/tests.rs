use super::*;

fn now() -> Stamp {
    Stamp::new(0, 1_795_380_222_000_000_000)
}

#[test]
fn only_valid_system_ids_are_accepted() {
    for good in ["prod", "EU-west.1_a", &"x".repeat(SYSTEM_MAX)] {
        assert_eq!(SystemId::parse(good).expect("an id").as_str(), good);
    }
    for bad in ["", "a b", "a/b", "größe", "a\n", "*", &"x".repeat(SYSTEM_MAX + 1)] {
        assert_eq!(SystemId::parse(bad), Err(NoSystemId), "{bad:?}");
    }
}

#[test]
fn system_flag_overrides_id_from_other_watcher() {
    let mut known = KnownSystem::given(SystemId::parse("prod").expect("an id"));
    assert_eq!((known.learn("prod", now()), known.take_other()), (Ok(()), None));
    assert_eq!((known.learn("other", now()), known.id()), (Ok(()), Some("prod")));
    assert_eq!(known.take_other().as_deref(), Some("other"), "it is told");
    assert_eq!((known.learn("other", now()), known.take_other()), (Ok(()), None), "once");
    let mut known = KnownSystem::default();
    assert_eq!(known.id(), None);
    for id in ["one", "other"] {
        assert_eq!((known.learn(id, now()), known.id()), (Ok(()), Some(id)));
    }
    assert_eq!((known.learn("\u{1b}[2J", now()), known.id()), (Err(NoSystemId), Some("other")));
}

#[test]
fn only_four_former_system_ids_are_kept() {
    let later = |seconds| now().plus(Duration::from_secs(seconds));
    let former = |known: &KnownSystem| known.former().into_keys().collect::<Vec<_>>();
    let mut known = KnownSystem::given(SystemId::parse("prod").expect("an id"));
    for id in ["one", "two", "prod"] {
        assert_eq!(known.learn(id, now()), Ok(()));
    }
    assert_eq!(former(&known), ["one", "two"]);
    let mut known = KnownSystem::default();
    for (second, id) in (0..).zip(["f", "e", "d", "c", "b", "a", "f"]) {
        assert_eq!(known.learn(id, later(second)), Ok(()));
    }
    assert_eq!(former(&known), ["a", "b", "c", "d"], "the first one is forgotten");
    assert_eq!(known.learn_former("f", 0, now()), Ok(()));
    assert_eq!(known.learn_former("a b", 0, now()), Err(NoSystemId));
    assert_eq!(former(&known), ["a", "b", "c", "d"], "f is its id now");
    assert_eq!(known.learn_former("a", i64::MAX, now()), Ok(()));
    assert_eq!(known.former()["a"], now().wall_ns(), "nothing lasts for ever");
}
